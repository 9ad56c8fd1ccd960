"""Changes of the membership."""
