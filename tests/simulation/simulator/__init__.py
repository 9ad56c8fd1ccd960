"""The simulator itself: its seeds, its faults, and the planted bugs that it must catch."""
