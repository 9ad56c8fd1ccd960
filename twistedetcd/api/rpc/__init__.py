"""The gRPC services, one module each, and their request validation."""
