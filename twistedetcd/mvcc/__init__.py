"""
The multi-version key-value store (``store.py``) and its watches (``watch.py``).

A revision is (main, sub): each write transaction takes the next main revision, and each of its changes the
next sub revision.  Every change is an immutable record.  ``index.py`` maps a key and revision to its record,
and ``write_buffer.py`` buffers writes until the backend commits them.

This package uses no clock, thread or file.  Compaction must keep the same records as etcd's, because etcd's
tools compare their hashes.

Fast paths, each with the test that compares it with the general path:

- A keys-only range parses many records with one protobuf message. If the store has a large value, the range
  sizes its reads by the records that it finds (``tests/mvcc/test_write_buffer.py``).
- A bounded cache finds recently overwritten keys without a tree search. Loading the index parses puts without
  a lease by hand, and finds overwritten keys in that cache (``tests/mvcc/test_index.py``).
- The key-value hash covers uncompacted records in blocks (``tests/mvcc/test_hash.py``).
- A range delete, a lease revocation and a transaction of plain puts write up to 1,000 keys per call
  (``tests/mvcc/test_large_revisions.py``).
- A lagging watch finds its next change in the index, and skips the history before that change
  (``tests/mvcc/test_watch_skipping.py``).
"""
