"""
Command-line support shared by ``twistedetcdctl`` and ``twistedetcdutl``.

- ``flags``: flag parsing; ``numbers``: Go-compatible parsing of flag values.
- ``printing``: tables and byte sizes; ``progress``: the progress bar.

Output and error messages match etcd's tools exactly, because scripts depend on them.  The package avoids
third-party imports so that both programs start quickly.
"""
