"""Self-managing clusters: `server/auto` and `startup/auto`."""
