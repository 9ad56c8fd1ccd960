"""Each example plugin passes the conformance suite of its interface."""
