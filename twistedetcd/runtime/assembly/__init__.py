"""
Builds a member's object graph, for a real or a simulated ``host``.

``member`` builds it in order, and leaves some groups of components to the other modules here.
"""
