"""
``twistedetcdutl``: an ``etcdutl``-compatible tool for snapshots and the data of stopped members.

- ``main``: entry point; ``commands``, ``arguments``, ``handlers``: the commands and their flags.
- ``printing``: output formats.
- ``stores``, ``status``, ``digest``, ``logs``: read-only inspection of databases and WALs.
- ``members``: atomic creation of a data directory.
- ``restore``, ``convert``, ``to_etcd``, ``live_import``, ``recover``: restore, migration and recovery.

Output and exit statuses match ``etcdutl``, because scripts depend on them.  Source files are never modified.
"""
