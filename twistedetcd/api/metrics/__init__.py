"""
Prometheus metrics with etcd's names and labels, on which dashboards and alerts depend.

Components keep only cheap counters. All other work happens at scrape time, never on the request path.
"""

from twistedetcd.api.metrics.registry import CONTENT_TYPE, MemberCollector, Metrics

__all__ = ["CONTENT_TYPE", "MemberCollector", "Metrics"]
