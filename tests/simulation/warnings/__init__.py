"""The warnings of a cluster."""
