"""
What `twistedetcd.aio` and `twistedetcd.sync` share: the Twisted client, running in a background thread.

- ``thread``: a private reactor, and the jobs that other threads give it.
- ``session``: a client on such a reactor, and its replacement after a fork.
- ``member``: an embedded member on such a reactor.
- ``reactors``: the reactor classes, for real threads and for gevent and eventlet.
- ``logs``: log events for Python's ``logging``.
- ``methods``: the one list of client methods that both forward unchanged.
- ``handles``: the parts of watches, mirrors, leases and locks that do not depend on how the caller waits.
- ``recipes``: the same for queues, semaphores and registrations.

No application code runs in that thread, so a busy event loop or a blocked caller never delays a keepalive.
"""
