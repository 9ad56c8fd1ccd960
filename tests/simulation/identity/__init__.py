"""Which history and which data directory each member has."""
