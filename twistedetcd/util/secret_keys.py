"""Recognizes a secret key that was pasted where a path or another setting belongs."""

from __future__ import annotations

import re

_SECRET_KEY_PATTERN = re.compile(
    # Native keys, post-quantum ones and those of plugins.  The length spares age-secret-key-1.txt.
    r"AGE-(?:SECRET-KEY|PLUGIN)-(?:[A-Z0-9+._]+-)*1[A-Z0-9]{16,}"
    # age also takes SSH keys.
    r"|-*BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)",
    re.IGNORECASE | re.DOTALL,
)


def has_secret_key(text: str) -> bool:
    """Return whether a text contains a secret key in a format of ``age``."""
    return _SECRET_KEY_PATTERN.search(text) is not None


def hide_secret_keys(text: str) -> str:
    """Return a message without the secret keys that it quotes."""
    return _SECRET_KEY_PATTERN.sub("[secret key]", text)
