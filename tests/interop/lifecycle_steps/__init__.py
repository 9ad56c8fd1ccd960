"""
Stop, cancel, restart or fail an `EtcdService` at each step of its start and its stop.

A *case* has four parts:

- The *scenario* is the kind of member, such as a leader of three.
- The *phase* is what the member is doing, such as starting.
- The *action* is what the application does meanwhile, such as ``stop cancel start``.
- The *point* is when it does so: after the reactor callback of that number, or inside the application's
  callback of that name.

Afterwards every Deferred must have fired, and the application's last call must have had its effect.  A stop
must leave no thread, timer, port, descriptor or lock, and the next start must find every acknowledged write.

The threads and the peers run in real time, so the same number may mean a neighboring callback in another run.
The rules hold at every point, so that changes only what a run covers.  To run one case with its log, or all
cases with a count::

    python -m tests.interop.lifecycle_steps leader stop 'cancel start' 3 --verbose
    python -m tests.interop.lifecycle_steps
"""
