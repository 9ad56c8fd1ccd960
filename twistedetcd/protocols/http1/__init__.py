"""HTTP/1.1 on twisted.web: a bounded server, its header cache, WebSocket, and a small client."""
