"""
Take one large store through recovery and maintenance; see ``python -m benchmarks.large_store --help``.

`dataset` defines the keys, `cluster` runs the members, `steps` has the timed operations, `monitors` observes
them from other threads, and `run` applies the checks that all steps share.

Clients put 500 keys per second during defragmentation and replacement, and 50 during compaction and while a
new member joins. A restore takes longer than etcd's because the first start converts the bbolt file.
"""
