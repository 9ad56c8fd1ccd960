"""``history`` and ``undo`` give up on a silent watch only behind etcd's grpc-proxy."""

from math import inf
from unittest.mock import Mock

from tests.cli.ctl import STILL_RUNNING, CtlCase
from tests.tiers import extended
from twistedetcd.client.inspection import history
from twistedetcd.errors import UnsupportedError


@extended
class SilentWatchTests(CtlCase):
    def setUp(self):
        super().setUp()
        for line in ("put app first", "del app", "put unrelated x"):
            self.run_ok(line)
        self.process.seconds_max = 40
        # Silence is counted in polls, which the steps of the fake clock would lengthen by up to a half.
        self.patch(history, "WATCH_POLL_INTERVAL_SECONDS", 0.5)

    def withhold_progress(self, seconds, keeps_watch_id=True):
        open_stream, clock = self.process.channel.open, self.running.clock
        until = clock.seconds() + seconds

        def open_silent_stream(path, received):
            call = open_stream(path, received)
            send = call.send

            def forward(request, lasts):
                if request.HasField("create_request") and not keeps_watch_id:
                    request.create_request.watch_id = 0
                if not request.HasField("progress_request") or clock.seconds() > until:
                    send(request, lasts)

            call.send = forward
            return call

        self.patch(self.process.channel, "open", open_silent_stream)

    def remove_inspect_service(self):
        self.patch(history, "call_inspect_service", Mock(side_effect=UnsupportedError))

    def act_as_proxy(self):
        self.remove_inspect_service()
        self.withhold_progress(inf, keeps_watch_id=False)

    def test_commands_fail_behind_the_proxy_with_advice_as_their_last_line(self):
        self.act_as_proxy()
        for line in ("history app", "undo 3 --yes"):
            self.assertRegex(self.run_failing(line, 1), "grpc-proxy.*client URL as the endpoint$")
        self.assertEqual("", self.run_ok("get app"))

    def test_shorter_silence_behind_the_proxy_is_tolerated(self):
        self.act_as_proxy()
        self.process.seconds_max = 29
        self.assertEqual(STILL_RUNNING, self.run_line("history app").status)

    def test_history_that_reaches_the_last_revision_works_behind_the_proxy(self):
        self.act_as_proxy()
        self.assertIn("first", self.run_ok("history app --to 3"))

    def test_search_for_a_hint_does_not_fail_a_complete_command_behind_the_proxy(self):
        self.act_as_proxy()
        self.assertIn("0 changed", self.run_ok("diff absent --from 2"))

    def test_own_member_may_be_silent_for_longer(self):
        self.withhold_progress(seconds=35)
        self.assertIn("first", self.run_ok("history app"))

    def test_etcd_may_be_silent_for_longer_while_it_searches_a_long_history(self):
        self.remove_inspect_service()
        self.withhold_progress(seconds=35)
        self.assertIn("first", self.run_ok("history app"))
