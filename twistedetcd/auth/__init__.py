"""
Replicated auth state: users and roles (``store``), key ranges (``permissions``), tokens (``sessions``) and
the identity of a request (``caller``).

Callers are authenticated earlier, in `twistedetcd.api.security.identity`.  A permission check depends only on
the entries applied before it, so every member reaches the same result.  The order of checks matters, because
clients see the first error.

This package uses no plaintext password, clock or randomness: hashes and tokens arrive in Raft entries.

Permissions are checked when a request arrives, and again when a write is applied.
"""
