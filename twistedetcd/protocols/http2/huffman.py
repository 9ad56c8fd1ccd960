"""
Huffman-coded strings (RFC 7541, 5.2 and appendix B), decoded an octet at a time.

The ``hpack`` library's state table consumes four bits per step.  This module combines two steps into one,
lazily, because most clients send few distinct symbols.
"""

from hpack.huffman_table import HUFFMAN_COMPLETE, HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_TABLE

# Maps a state and an octet to the next state and the decoded symbols.
_state_transition_cache: dict[int, tuple[int, bytes]] = {}
"""Cached transitions, at most 256 * 256.  States are stored shifted left by eight bits."""

# Accepting states: at a symbol boundary, or within valid all-ones padding.
_ACCEPTING_STATES = frozenset(state << 8 for state, flags, _ in HUFFMAN_TABLE if flags & HUFFMAN_COMPLETE)


class HuffmanError(ValueError):
    """A Huffman string contains the end-of-string symbol or has invalid padding."""


def decode_huffman(data: bytes) -> bytes:
    """Decode a Huffman-coded string, or raise `HuffmanError` if it is malformed."""
    steps = _state_transition_cache
    state = 0
    decoded = bytearray()
    for octet in data:
        try:
            state, symbols = steps[state + octet]
        except KeyError:
            state, symbols = _compute_state_transition(state + octet)
        decoded += symbols
    if state not in _ACCEPTING_STATES:
        raise HuffmanError("a Huffman string has invalid padding")
    return bytes(decoded)


def _compute_state_transition(state_and_octet: int) -> tuple[int, bytes]:
    state, octet = state_and_octet >> 8, state_and_octet & 0xFF
    symbols = bytearray()
    for half in (octet >> 4, octet & 0xF):
        state, flags, symbol = HUFFMAN_TABLE[state * 16 + half]
        if flags & HUFFMAN_FAIL:
            raise HuffmanError("a Huffman string contains the end-of-string symbol")
        if flags & HUFFMAN_EMIT_SYMBOL:
            symbols.append(symbol)
    step = _state_transition_cache[state_and_octet] = state << 8, bytes(symbols)
    return step
