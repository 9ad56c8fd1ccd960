"""Keeps the store within its quota: the space policy, and the controllers that act on it."""
