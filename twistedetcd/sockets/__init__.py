"""
Listening ports, outgoing TLS connections and DNS lookups.

``listening`` opens the client and peer ports, ``security`` builds their TLS configuration, and ``endpoints``
connects with TLS.  ``resolver`` resolves hostnames, and ``discovery`` SRV records.

Self-signed certificates are stored where etcd expects them, so that etcd can reuse them from the same data
directory.  This package does not know which protocol a port serves.
"""
