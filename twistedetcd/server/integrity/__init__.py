"""
Finds damage and corruption, and keeps a member from serving or adding to bad data.

``verification`` checks this member's store against its checksum, and ``damage`` responds to a failure.
``comparison`` compares each ``key_summary`` with the peers' by default, and only warns. ``corruption`` has
the optional checks, which compare the members' hashes.
``forks`` compares the store with a leader's snapshot. ``only_copy`` refuses writes to deleted files.
``alarms`` activates and disarms ``CORRUPT`` and ``NOSPACE``.
"""
