"""Recognizes a secret key that was pasted where a path or another setting belongs."""

import re

# An error can quote megabytes.  Repetitions that can contain the start of another match are therefore
# bounded, or the search would take quadratic time.
_SECRET_KEY_PATTERN = re.compile(
    # The end of a word, as in storage-plugin, begins no key.  Case matters here, as a key may follow "\n".
    r"(?-i:(?<![A-Z])A|(?<![a-z])a)"
    # Native keys, post-quantum ones and those of plugins.  The length spares age-secret-key-1.txt.
    r"GE-(?:SECRET-KEY|PLUGIN)-(?:[A-Z0-9+._]+-){0,8}1[A-Z0-9]{16,}"
    # age also takes SSH keys.
    r"|-{0,5}BEGIN [A-Z ]{0,20}PRIVATE KEY-----.*?(?:-----END [A-Z ]{0,20}PRIVATE KEY-----|\Z)",
    re.IGNORECASE | re.DOTALL,
)


def has_secret_key(text: str) -> bool:
    """Return whether a text contains a secret key in a format of ``age``."""
    return _SECRET_KEY_PATTERN.search(text) is not None


def hide_secret_keys(text: str) -> str:
    """Return a message without the secret keys that it quotes."""
    return _SECRET_KEY_PATTERN.sub("[secret key]", text)
