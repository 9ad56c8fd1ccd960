"""The plugin factories that twistedetcd discovers through Twisted's plugin system."""

from twistedetcd_parts.engine import SQLiteFactory
from twistedetcd_parts.framed import FramedPeersFactory
from twistedetcd_parts.limit import ValueLimitFactory
from twistedetcd_parts.log import SQLiteLogFactory
from twistedetcd_parts.transport import UnixPeersFactory

framed_peer_transport = FramedPeersFactory()
sqlite_backend = SQLiteFactory()
sqlite_log = SQLiteLogFactory()
unix_peer_transport = UnixPeersFactory()
value_limit = ValueLimitFactory()
