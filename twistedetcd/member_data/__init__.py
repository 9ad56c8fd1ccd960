"""
Opens, creates, checks and converts the data of a member that is not running.

A starting member (`twistedetcd.startup`) and the offline commands (`twistedetcd.cli.utl`) share this package,
so they agree on what a data directory holds.  Missing data is an error: nothing here guesses at it.

- ``disk`` opens a whole data directory.  ``membership_repair`` corrects it, by the rules in ``voters``.
- ``wal_selection`` chooses the WAL plugin, ``member_wal`` opens the WAL, and ``wal_reading`` only reads it.
- ``store`` finds, opens and replaces the store.  A running member replaces its store with the same code.
- ``applier_plugins`` loads the plugins without which the WAL's entries cannot be applied.
- ``initial_cluster`` determines a new member's identity, and ``nearby_data`` detects a mistaken directory.
- ``new_cluster`` turns a restored database into a member, and ``conversion`` converts Go etcd's files.
"""
