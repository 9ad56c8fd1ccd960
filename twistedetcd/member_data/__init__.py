"""
Opens, creates, checks and converts the data of a member that is not running.

A starting member (`twistedetcd.runtime`) and the offline commands (`twistedetcd.cli.utl`) share this package,
so they agree on what a data directory holds.  Missing data is an error: nothing here guesses at it.

- ``disk`` opens a whole data directory.  ``membership_repair`` corrects it, by the rules in ``voters``.
- ``wal_selection`` chooses the WAL plugin, ``member_wal`` opens the WAL, and ``wal_reading`` only reads it.
- ``store`` finds, opens and replaces the store.  A running member replaces its store with the same code.
- ``applier_plugins`` loads the plugins without which the WAL's entries cannot be applied.
- ``initial_cluster`` determines a new member's identity, and ``nearby_data`` detects a mistaken directory.
- ``new_cluster`` turns a restored database into a member, and ``conversion`` converts Go etcd's files.

A self-managing member replaces itself after a `twistedetcd.errors.DataDamagedError`, so only certain damage
raises one:

- WAL. Damage: a bad frame or checksum, a missing segment, or zeros that hide an applied entry, if other
  records follow. Not damage: a bad last record, which a crash could have caused.
- Store. Damage: a checksum mismatch, a truncated file, a zeroed page or marker, or a lost Berkeley DB log.
  Not damage: a missing permission or library, an I/O error, a full disk, a newer format, a wrong
  ``--backend``, or corruption that LMDB reports but the member's own check of the pages does not find.
- WAL and store. Damage: the store is ahead of the member's own WAL or behind its snapshot, as when one of
  them was rolled back. Not damage: the same, if ``--wal-dir`` names another member's WAL, or ``member/wal``
  holds one too.
- Volume. Damage: the leader knows of an acknowledged entry that the WAL lacks. Not damage: a rollback that no
  current leader can prove, such as that of the last leader; the member catches up.
"""
