"""Members that run different releases, appliers or programs."""
