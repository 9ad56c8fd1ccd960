"""The raft driver: admission of requests, proposals, linearizable reads and the Ready loop."""
