"""
Finds damage and corruption, and keeps a member from serving or adding to bad data.

``verification`` checks this member's store against its checksum, and ``damage`` responds to a failure.
``corruption`` compares the members' hashes. ``alarms`` activates and disarms ``CORRUPT`` and ``NOSPACE``.
"""
