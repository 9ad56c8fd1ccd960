"""How a new member finds its cluster or its data."""
