"""
Small utilities that know nothing of etcd's semantics.

They include ordered maps, checksums, timers, sliced work, measurements and log events.
"""
