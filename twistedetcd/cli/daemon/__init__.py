"""
What the ``twistedetcd`` program does as the owner of its process; an embedded member uses none of it.

``system`` sets the process name, reactor and limits, and ``logs`` the log outputs. ``startup_report``
reports to ``twistd``, and ``notify`` and ``journal`` to systemd. ``watchdog`` disconnects the clients of a
blocked reactor, and ``start_progress`` distinguishes a slow start from a stalled one.
"""
