"""What a member does before it serves clients."""
