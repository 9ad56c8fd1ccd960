"""
Conversion of a data directory that Go etcd wrote.

``in_place`` runs the steps before a member starts. ``etcd_data`` reads and copies etcd's files, and
``v2_keys`` finds the keys that cannot be migrated.
"""
