"""
Benchmarks that compare twistedetcd with etcd on the same machine.

``python -m benchmarks --help`` lists the options. `rows` defines the workloads, one per report
row. `session` starts the servers, `measure` runs and validates a workload, and `report` formats the results.
`load` drives ``h2load`` and the custom load generators. `raft` is a separate in-process microbenchmark of the
Raft core. `go_client` runs the `workloads` of etcd's own ``benchmark`` program, and `chart` draws them.

Every response must be validated, and neither server may get a performance setting that the other does not.
"""
