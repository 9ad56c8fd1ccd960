"""
The stores in ``member/snap``, of which exactly one is active.

``detection`` finds the active store, and ``selection`` opens it with its backend; ``reading`` does so without
write access. ``replacement`` switches to another store atomically, and ``cleanup`` removes the inactive ones.
``presence`` detects a store that is gone, before a backend would create an empty one in its place.
"""
