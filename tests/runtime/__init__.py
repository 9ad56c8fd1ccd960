"""Running a member, from its first contact with a cluster to its stop."""
