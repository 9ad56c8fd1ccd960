"""Metrics, alerts, traces, warnings and the console."""
