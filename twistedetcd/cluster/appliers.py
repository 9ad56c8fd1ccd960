"""The applier plugins that all members run, as the log and the store record them."""

from typing import NamedTuple

REWRITES_MARKER = "requires-twistedetcd-0.6"
"""
The word after the plugins that records `AgreedAppliers.rewrites_txn_puts`.

An earlier release would ignore a new field or key, and diverge.  It takes this word for a plugin that it
lacks, and therefore stops, whether it finds the word in an entry, a snapshot, a backup or its own store.
"""


class AgreedAppliers(NamedTuple):
    """
    The cluster's applier plugins, and the rules by which they run.

    Attributes:
        plugins: The plugins that change results, in ``--applier`` syntax; usually empty.
        rewrites_txn_puts: Whether their changes to a transaction's plain puts, made through
            `twistedetcd.apply.txn.requests_in`, take effect.  Releases before 0.6.0 dropped those changes.
    """

    plugins: str = ""
    rewrites_txn_puts: bool = False

    @classmethod
    def from_text(cls, text: str) -> AgreedAppliers:
        """Parse the result of `to_text`, or what an earlier release recorded."""
        plugins = text.removesuffix(f" {REWRITES_MARKER}")
        return cls(plugins, plugins != text)

    def to_text(self) -> str:
        """Return the form that entries, the store and the peer RPC use."""
        return f"{self.plugins} {REWRITES_MARKER}" if self.rewrites_txn_puts else self.plugins
