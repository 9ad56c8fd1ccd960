"""A small blocking gRPC client that costs much less CPU time than the servers that it measures."""
