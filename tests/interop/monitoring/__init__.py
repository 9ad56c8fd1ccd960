"""Metrics, alerts, traces and warnings."""
