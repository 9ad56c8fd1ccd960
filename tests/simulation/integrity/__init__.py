"""Alarms, damage and corruption checks."""
