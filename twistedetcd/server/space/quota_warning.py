"""The warning that the quota will stop writes."""

from collections.abc import Iterator

from twistedetcd.server.space.usage import QuotaUsage
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.server.warnings.space import format_megabytes

QUOTA_WARNING_SHARE = 0.8
AUTO_COMPACTED_QUOTA_WARNING_SHARE = 0.95
"""With ``--quota-auto-compact``, history fills the store up to 90% by design."""
COMPACTION_WAIT_SECONDS = 30.0


def quota_warnings(
    usage: QuotaUsage | None, will_compact: bool, compacts_for_quota: bool, awaits_write: bool
) -> Iterator[MemberWarning]:
    """
    Warn if live data nearly fills the quota, or history that is not compacted in time.

    Args:
        usage: The estimate, if the store is large enough to have one.
        will_compact: Whether the member compacts by itself at all.  A retention can still exceed the quota.
        compacts_for_quota: Whether ``--quota-auto-compact`` is on.
        awaits_write: Whether it only waits for the first write, so that history is no problem yet.
    """
    if usage is None:
        return
    live = usage.live_bytes / usage.quota_bytes
    history = usage.history_bytes / usage.quota_bytes
    sparse = usage.sparse_bytes / usage.quota_bytes
    used, of_quota = live + history + sparse, f"of the {format_megabytes(usage.quota_bytes)} quota"
    is_auto_compacted = will_compact and compacts_for_quota
    used_share_max = AUTO_COMPACTED_QUOTA_WARNING_SHARE if is_auto_compacted else QUOTA_WARNING_SHARE
    if live > QUOTA_WARNING_SHARE:
        yield MemberWarning(
            WarningKind.QUOTA,
            f"Live data takes {live:.0%} {of_quota}, and writes fail when it is full. Delete keys, which "
            "`twistedetcdctl du` helps to find, or raise --quota-backend-bytes.",
        )
    elif used > used_share_max and not awaits_write:
        alternative = ", or raise --quota-backend-bytes"
        if sparse > history:
            cause, step = f"the unused parts of pages {sparse:.0%}", "Defragment, delete keys"
        elif usage.needs_new_revision:
            cause = "a compaction keeps the latest deletion"
            step = "Write or delete an unneeded key, compact again, and defragment each member"
            alternative = (
                ". If the write fails, first restart each member with a higher --quota-backend-bytes, "
                "and run `twistedetcdctl alarm disarm`"
            )
        elif is_auto_compacted:
            cause, step = "it is too recent to be compacted", "Shorten --quota-auto-compact"
        elif will_compact:
            cause, step = "the retention keeps it", "Shorten --auto-compaction-retention"
        elif compacts_for_quota:
            cause, step = "--quota-auto-compact waits while a member may run Go etcd", "Compact"
        else:
            cause, step = "nothing compacts it automatically", "Compact, set --quota-auto-compact"
        yield MemberWarning(
            WarningKind.QUOTA,
            f"The store takes {used:.0%} {of_quota}, and writes fail when it is full; history takes "
            f"{history:.0%}, and {cause}. {step}{alternative}.",
            delay_seconds=COMPACTION_WAIT_SECONDS if will_compact else 0.0,
        )
