"""
Simulates one ordinary disturbance at a time. A call may fail only if the disturbance reached it.

No write may be lost or applied twice.
"""
