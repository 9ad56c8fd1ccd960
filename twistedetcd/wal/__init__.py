"""
The write-ahead log (WAL), which makes raft entries and hard state durable before a member responds.

``log.py`` is the WAL.  ``record.py`` encodes records and ``scanner.py`` decodes them, without I/O.
``segments.py`` manages the files, ``reading.py`` replays them, and ``opening.py`` creates, locks and repairs
a WAL.  `twistedetcd.testing.memory_wal` is a WAL for tests.

The on-disk format is etcd's.  Writes and fsyncs are ordered so that a crash is safe at every step.  Repair
never discards data that was once durable.

A fast path, with the test that compares it with the general path:

- The WAL scanner compares the headers of consecutive entries of one size instead of parsing them
  (``tests/wal/test_record_properties.py``).
"""
