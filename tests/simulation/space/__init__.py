"""Keeping the store within its quota."""
