"""Clusters of processes that form, change, lose members and catch up."""
