"""HTTP/2, WebSockets and TLS on real sockets, also under floods."""
