"""
Coordination recipes that use only etcd's API, so they work against any etcd server.

``job_queue`` (with ``job``, ``claim`` and ``waiting_place``), ``semaphore`` and ``registration`` each hold
one recipe; ``common`` has what they share.
"""
