"""A member or a gateway as a process: its start, its signals and its environment."""
