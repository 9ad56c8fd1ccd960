"""What clients see of users, locks and reverts in a cluster."""
