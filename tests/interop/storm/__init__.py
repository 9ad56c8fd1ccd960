"""
The storm: real members near their quota, on slow disks, under all maintenance jobs at once.

Jobs that are normally hours apart then meet many times a minute, with the real threads and backends that the
simulation lacks.  The jobs are in `workload`, `maintenance` and `faults`, and act on the `cluster` through a
`client`.  `schedule` says when each runs, and `aftermath` examines what they leave behind.  The `ledger`
and `checks` decide whether a result is right; they do no I/O.  Each member runs in `checked_member`.
"""
