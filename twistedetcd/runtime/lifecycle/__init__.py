"""
A member's life, from the lock of its data directory to the unlock.

``member_run`` has the steps and all of their state, and reaches the machine only through a ``member_host``.
The real one is ``local_host``, which uses the other modules here for threads, files and ports.  The
simulator has its own.
"""
