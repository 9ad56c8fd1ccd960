"""Coordination between members: peers, membership, leadership, versions and capabilities."""
