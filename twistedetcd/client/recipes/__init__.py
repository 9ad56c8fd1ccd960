"""
Coordination recipes that use only etcd's API, so they work against any etcd server.

``job_queue``, ``semaphore`` and ``registration`` each hold one recipe; ``common`` has what they share.
"""
