"""Changes of the membership, and this member's own part in it: its role, its name and its client URLs."""
