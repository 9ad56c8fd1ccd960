"""Our clients and other people's, against real members."""
