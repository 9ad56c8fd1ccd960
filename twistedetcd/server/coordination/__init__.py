"""Coordination between members: membership, leadership, versions and capabilities."""
