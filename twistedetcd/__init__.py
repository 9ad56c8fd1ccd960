"""An etcd v3.6-compatible server on Twisted: Raft-replicated, MVCC, gRPC."""

import sys

from twistedetcd._moved import AliasFinder

__version__ = "0.2.0"

sys.meta_path.insert(0, AliasFinder())
