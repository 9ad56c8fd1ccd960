"""Interceptors around each call: auditing, rate limiting and tracing."""
