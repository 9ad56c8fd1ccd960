"""What a member does between opening its data and serving its first client."""
