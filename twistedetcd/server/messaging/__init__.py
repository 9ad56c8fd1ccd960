"""
A member's traffic with its peers, above the `twistedetcd.interfaces.IPeerTransport`, which knows no terms.

``peers`` keeps the transport's peers equal to the membership, and knows who is connected. ``rpc`` makes and
serves peer RPCs. ``sender`` and ``snapshot_sender`` send what raft emits, and ``receiver`` takes all input.

A peer is inactive once its connections close, it announces shutdown, or it is silent for five seconds.
"""
