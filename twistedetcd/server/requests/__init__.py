"""What a member tracks about its clients' requests: latency, refusals, open streams and pending events."""
