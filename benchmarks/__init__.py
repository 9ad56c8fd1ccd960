"""
Benchmarks that compare twistedetcd with etcd on the same machine; see ``python -m benchmarks --help``.

`workloads` has the measurements, `harness` runs the servers, and `client` calls them. `rows` resolves
``--rows``, and `report` and `chart` format the saved `results`. The other modules are separate benchmarks.
`figures` runs all that the manual reports, and writes its tables.

Every run must be validated, and no server may get a performance setting that the others do not.

The module ``raft`` measures the Raft core without I/O.
"""
