"""Writes and linearizable reads on their way through Raft."""
