"""Start, observe and stop the servers under test."""
