"""
Encrypts snapshots and segments in the age format.  Only a process that was given a key file imports this.

Invariants:

1. Encryption changes the content of a file, but not its name.  An earlier release would ignore a new kind of
   name, and so would restore an older state or form an empty cluster.  Instead, it reports a damaged file.
2. A timeline has one key or none, and its ID names that key.  A listing therefore shows which keys are
   needed, and a missing key is not confused with a damaged header, for which age gives the same error.
3. Records and checksum files stay plain, so a member needs no key to learn that its history was replaced.
"""
