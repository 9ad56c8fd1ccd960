"""Renewal, checkpointing and expiry of leases."""
