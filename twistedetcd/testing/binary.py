"""Data that is not text, which every conformance suite uses: keys and values are arbitrary bytes."""

BINARY = b"\xff\x00\x80\r\n\xc3"
"""Invalid in ASCII and UTF-8, and changed by whatever ends strings at a zero or translates line endings."""
