"""A real member's disk: crashes, damage, the quota and plugins."""
