"""
Which history and which data directory each member has.

Raft takes a member's ID as proof that it has kept its log, so a peer that was emptied or restored must be
refused before raft hears from it.
"""
