"""
Raft snapshots, which mark where WAL replay starts, and database snapshots.

``files.py`` implements `twistedetcd.interfaces.ISnapshotter` for raft snapshots.  A database snapshot is a
bbolt file (``bbolt/``): ``images.py`` stores received ones, ``install.py`` loads one into a backend, and
``stores.py`` combines both for a member.

The file formats are etcd's.  A snapshot is valid only once the WAL records it, and is kept while a restart
may need it.  A backend is marked while a snapshot is partially installed.

A crash while a raft snapshot is being saved falls back to the previous one. ``convert --to=etcd`` records a
raft snapshot after the committed entries, so that etcd never parses them.
"""
