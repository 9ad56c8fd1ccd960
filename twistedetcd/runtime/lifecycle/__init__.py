"""
A member's life, from the lock of its data directory to the unlock.

``member_run`` has the steps and all of their state.  It reaches the machine only through the interface in
``member_host``.  ``local_host`` implements that interface with real threads, files and ports, using the other
modules here.  The simulator has its own implementation.
"""
