"""Self-managing clusters: `server/auto` and `runtime/joining/auto`."""
