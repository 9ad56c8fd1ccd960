"""Simulates one ordinary disturbance at a time. A call may fail only if the disturbance reached it."""
