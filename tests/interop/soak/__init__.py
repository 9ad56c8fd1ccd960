"""
The soak: three real members under constant writes, to find what a process accumulates.

No member is restarted, because that would hide it.  `churn` holds the clients, `cluster` measures the members
with the help of their `launcher`, `rule` holds the bounds, and `schedule` says what happens when.

Each member renews its certificates, defragments and becomes the leader. For a third of the time, the backup
target refuses writes.
"""
