"""
File system access, and the layout of the data directory.

``data_directory.py`` owns the names, locks and staging of a member's files; ``store_directory.py`` is its
part for ``member/snap``, and ``directory_lock.py`` admits one program at a time.
``local.py`` implements `twistedetcd.interfaces.IFiles`, the interface that other
packages use; `twistedetcd.testing.simulated_files` simulates crashes.  ``probe.py`` times fsync for
``--fsync-in=auto``.  ``space.py`` checks free space before the store is copied.  ``identity.py``,
``history.py`` and ``damage.py`` read and write the small records beside a member's data.

``paths.py`` replaces `os.path.exists` and its relatives, which take an I/O error for a missing file.

WAL durability depends on this package.  It never retries a failed fsync, because Linux marks the lost pages
clean and a retry would falsely succeed.
"""
