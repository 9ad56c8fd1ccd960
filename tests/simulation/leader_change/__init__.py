"""Why leadership moves, and what requests see of it."""
