"""
Drills: each ordinary disturbance of a real cluster, under every kind of load at once.

A server that refuses everything never gives a wrong result, so checks of safety cannot see a needless error.
The drills check that a call fails only if a fault reached it.

`loads` and `disturbances` hold the tables, `rule` says whether a call was allowed to fail, and `drill`
runs one disturbance on a `cluster`.  ``make drills`` compares servers, and `tests.interop.drills.test_drills`
asserts the rule.

During a disturbance, the leader and a follower serve writes, reads, a watch, lease renewals, a contended lock
and JSON calls.
"""
