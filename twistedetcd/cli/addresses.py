"""The spellings of a network address that Go programs accept on the command line."""

import re


def normalize_endpoint(text: str, default_host: str = "localhost") -> str:
    """Fill in an omitted host, drop the path of a URL, and expand ``unix:PATH`` to ``unix://PATH``."""
    text = re.sub(r"^(unixs?):(?!//)", r"\1://", text.strip())
    # A slash in a password begins no path.  If it were cut there, an error would quote its beginning.
    if "@" not in text or re.match(r"https?://[^/?#]*:\d+[/?#]", text):
        text = re.sub(r"^(https?://[^/?#]*).*", r"\1", text)
    return re.sub(r"^(https?://)?(?=:\d+$)", lambda scheme: scheme[0] + default_host, text)
