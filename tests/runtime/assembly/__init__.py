"""A fully assembled member."""
