"""
What the ``twistedetcd`` program does as the owner of its process; an embedded member uses none of it.

``system`` sets the process name, reactor and limits, and ``tuning`` the allocator and garbage collector.
``signals`` installs the signal handlers, and ``exiting`` ends the process. ``log_outputs`` opens the log,
and ``logs`` formats it. ``startup_report`` reports to ``twistd``, and ``notify`` and ``journal`` to systemd.
``watchdog`` disconnects the clients of a blocked reactor, and ``start_progress`` distinguishes a slow start
from a stalled one. ``image`` has the conventions of the container image, and ``command`` the child process
of ``twistedetcd run``.

`twistedetcd.tap` and `twistedetcd.run` call these modules, none of which imports either.
"""
