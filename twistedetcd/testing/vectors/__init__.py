"""
A runner for data-driven Raft tests in the text format of etcd-io/raft's test data.

``python -m twistedetcd.testing.vectors DIR...`` runs every ``*.txt`` under the directories.  A file is a
sequence of *directives*: a command, optional input, ``----``, and the expected output.  Its commands
determine its kind: cluster interactions (`commands`),
configuration changes (`changes`) or quorums (`quorums`).

The format is extended with the commands ``read-index ID WORD`` and
``report-snapshot ID TO status=finish|failure``, and the ``add-nodes`` options ``inflight-bytes``,
``max-size-per-msg``, ``max-uncommitted-size`` and ``disable-proposal-forwarding``.

Output must match the upstream files exactly, and every result must come from the Raft implementation.  To add
a command, write a function and register it in the table in ``commands.py``.

Import order, top first: __main__; replay; commands, changes, quorums; driving, delivery, nodes, proposing;
environment; rendering; syntax.
"""

__all__: list[str] = []
