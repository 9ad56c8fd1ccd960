"""
Storage backends: plugins that implement `IBackend`, an ordered key-value store with buckets.

Each is registered in ``twisted/plugins/``.  A durable backend must sync a batch before ``write`` returns.
"""
