"""The ways to write an age or a time."""

from datetime import UTC, datetime, timedelta

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.moments import parse_revision_or_time

NOW = datetime(2026, 3, 1, 15, 0, tzinfo=UTC)


def parse(text, now=NOW):
    return parse_revision_or_time(text, "to", now)


class MomentTests(SynchronousTestCase):
    def test_ages_accept_unit_names_and_ago(self):
        for text in ("1d", "24h", "1 day ago", "1440min", "23h60m", "23 hours 60 minutes ago", "86400000ms"):
            self.assertEqual(timedelta(days=1), parse(text), text)

    def test_times_accept_a_zone_in_each_common_form(self):
        for text in (
            "14:30 UTC",
            "14:30:00Z",
            "16:30+02:00",
            "9:30 UTC-5",
            "2026-03-01 14:30 utc",
            "2026-03-01T14:30:00.0Z",
            "2026-03-01 14:30:00 +0000 UTC",
            "2026-03-01 20:00:00 GMT+5:30",
            "2026-03-01 15:30:00 +01:00",
        ):
            self.assertEqual(NOW - timedelta(minutes=30), parse(text), text)

    def test_time_of_day_without_a_zone_is_local(self):
        earlier = NOW - timedelta(minutes=30)
        self.assertEqual(earlier, parse(f"{earlier.astimezone():%H:%M}"))

    def test_time_of_day_can_be_last_night_but_not_just_ahead(self):
        self.assertEqual(NOW.replace(hour=23), parse("23:00 UTC", NOW + timedelta(hours=10)))
        self.assertIn("future", str(self.assertRaises(CommandError, parse, "16:00 UTC")))

    def test_ambiguous_or_malformed_text_is_refused(self):
        for text in ("", "ago", "5 ago", "1M", "1mo", "25:00", "UTC", "14:30 XYZ", "14:30+01:00 UTC"):
            self.assertRaises(CommandError, parse, text)
