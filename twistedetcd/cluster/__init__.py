"""
Replicated cluster state: membership (``roster``, ``members``), the cluster ``version`` and ``alarms``.

Member and cluster IDs are permanent, so their computation must not change.  All members must accept or reject
a committed membership change identically.  This package reads no clock: timestamps are passed in.

A restart resumes from the backend's configuration, so old membership changes are not re-evaluated.
"""
