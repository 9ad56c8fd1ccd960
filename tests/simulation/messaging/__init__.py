"""Traffic between members."""
