"""
Take one large store through recovery and maintenance; see ``python -m benchmarks.large_store --help``.

`dataset` defines the keys, `cluster` runs the members, `steps` has the timed operations, `monitors` observes
them from other threads, and `run` applies the checks that all steps share.
"""
