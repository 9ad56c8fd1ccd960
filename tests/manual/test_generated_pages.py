"""The generated reference pages are current."""

import re
import runpy
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import HAS_PROC
from tests.manual import DOCS

METRIC_NAME = re.compile(r'"((?:twistedetcd|etcd|grpc_server|process|promhttp|os)_[a-z_]+)"')


class GeneratedPageTests(SynchronousTestCase):
    def assert_current(self, page: str, make_target: str = "") -> None:
        name = f"{page.replace('-', '_')}_page"
        generated = runpy.run_path(str(DOCS / "_tools" / f"{name}.py"))[name]()
        self.assertEqual(generated, (DOCS / f"{page}.md").read_text(), f"call `make {make_target or page}`")

    def test_errors_page_matches_the_error_classes(self) -> None:
        self.assert_current("errors")

    def test_json_api_page_matches_the_route_table(self) -> None:
        self.assert_current("json-api", make_target="json-routes")

    @skipUnless(HAS_PROC, "needs /proc, from which the process metrics are read")
    def test_metrics_page_matches_a_scrape(self) -> None:
        self.assert_current("metrics")

    def test_metrics_page_has_every_metric_that_a_collector_names(self) -> None:
        """A metric that the generator's member does not export would otherwise be left out silently."""
        sources = (path.read_text() for path in (DOCS.parent / "twistedetcd").rglob("*.py"))
        named = {name for text in sources if "metrics.families" in text for name in METRIC_NAME.findall(text)}
        self.assertIn("twistedetcd_backup_failures_total", named)
        page = (DOCS / "metrics.md").read_text()
        missing = sorted(name for name in named if f"`{name}`" not in page)
        self.assertEqual([], missing, "give these a series in docs/_tools/metrics_page.py")
