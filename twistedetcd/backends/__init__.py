"""
Storage backends: plugins that implement `IBackend`, an ordered key-value store with buckets.

Each is registered in ``twisted/plugins/``.  A durable backend must sync a batch before ``write`` returns.

Fast paths, each with the test that compares it with the general path:

- The record checksum looks up no previous values for new revisions (``tests/test_record_checksum.py``).
- A store that a snapshot fills is synced in the background, and once at the end
  (``tests/backends/test_lmdb.py``).
"""
