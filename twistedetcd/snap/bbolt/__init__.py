"""
A pure-Python reader and writer for bbolt files, etcd's database snapshot format.

``pages.py`` encodes pages, ``packing.py`` assigns records to pages, ``writing.py`` serializes a backend, and
``reading.py`` and ``trees.py`` parse a file.

Output must be usable by etcd and its tools.  Input is untrusted, so the reader validates and bounds it.
"""
