"""The alerts on symptoms fire on the metrics of real outages, and not on those of a healthy cluster."""

import socket
import time
from pathlib import Path
from threading import Thread

from grpc import RpcError, StatusCode

from tests.interop.monitoring.alert_case import AlertCase
from tests.interop.monitoring.alerting import (
    CALLS_FAILING,
    CALLS_SLOW,
    CORE_SATURATED,
    WATCHES_LATE,
    Scrape,
    scrape,
)
from tests.interop.proxy import BULK_BYTES_MIN, Proxy
from tests.interop.servers import wait_until
from tests.protocols import client as wire
from tests.tiers import if_long
from twistedetcd.errors import TooManyRequestsError
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeResponse, WatchRequest
from twistedetcd.pb.rpcs import PATH_BY_NAME

SHORT_TIMEOUT_SECONDS = 0.5
VALUE = bytes(2000)


@if_long
class OutageAlertTests(AlertCase):
    def watch(self, count: int = 1):
        """Return a stream with ``count`` watches of one key, once they are created."""
        request = WatchRequest(create_request={"key": b"k"}).SerializeToString()
        stream = self.leader.channel.stream_stream(PATH_BY_NAME["Watch/Watch"])(iter([request] * count))
        self.addCleanup(stream.cancel)
        for _ in range(count):
            next(stream)
        return stream

    def put_burst(self, count: int) -> None:
        for put in [self.begin("KV/Put", key=b"k", value=VALUE) for _ in range(count)]:
            put.result()

    def test_calls_fail_if_peer_links_pass_only_heartbeats(self) -> None:
        proxy = Proxy(process_of=dict)
        self.addCleanup(proxy.close)
        self.start(proxied=proxy.before)
        proxy.hold_bulk_traffic()
        before = self.scrape_all()
        for _ in range(3):
            put = self.begin("KV/Put", SHORT_TIMEOUT_SECONDS, key=b"k", value=bytes(4 * BULK_BYTES_MIN))
            self.assertEqual(StatusCode.DEADLINE_EXCEEDED, put.code())
        self.assertEqual({CALLS_FAILING}, self.alerts(before, self.scrape_all()))

    def test_calls_are_slow_if_a_round_trip_between_peers_takes_seconds_but_not_at_100_ms(self) -> None:
        proxy = Proxy(process_of=dict)
        self.addCleanup(proxy.close)
        self.start(flags=["--heartbeat-interval=500", "--election-timeout=5000"], proxied=proxy.before)
        for round_trip_seconds, expected in (0.1, set()), (1.5, {CALLS_SLOW}):
            proxy.delay(round_trip_seconds / 2)
            before = self.scrape_all()
            for _ in range(3):
                self.put_burst(1)
            self.assertEqual(expected, self.alerts(before, self.scrape_all()))

    def test_calls_fail_in_a_flood_whose_calls_are_skipped(self) -> None:
        self.start(["m1"])
        before = self.scrape_all()
        fields = wire.request(PATH_BY_NAME["KV/Put"].encode())
        put = wire.message(PutRequest(key=b"k").SerializeToString())
        calls = [
            wire.headers(one, fields) + wire.data(one, put) + wire.reset(one) for one in range(1, 200, 2)
        ]

        def read_key():
            return RangeResponse.FromString(self.begin("KV/Range", key=b"k").result()).kvs

        host, port = self.leader.endpoint.rsplit(":", 1)
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(wire.START + b"".join(calls))
            wait_until(read_key, "the last put")
        self.assertLess(read_key()[0].version, len(calls) / 10)
        self.assertEqual({CALLS_FAILING}, self.alerts(before, self.scrape_all()) - {CORE_SATURATED})

    def test_calls_fail_in_a_storm_of_logins(self) -> None:
        self.start(["m1"], ["--bcrypt-cost=12"])
        root = {"name": "root", "password": "secret"}
        self.begin("Auth/UserAdd", **root).result()
        self.begin("Auth/UserGrantRole", user="root", role="root").result()
        self.begin("Auth/AuthEnable").result()
        before = self.scrape_all()

        def are_late_logins_refused() -> bool:
            logins = [self.begin("Auth/Authenticate", timeout=2, **root) for _ in range(500)]
            return TooManyRequestsError.message in [login.details() for login in logins]

        wait_until(are_late_logins_refused, "a refused login")
        # The member learns of a timeout a little later than its client.
        wait_until(lambda: CALLS_FAILING in self.alerts(before, self.scrape_all()), CALLS_FAILING)

    def test_watches_are_late_if_writes_outpace_their_delivery(self) -> None:
        self.start(["m1"])
        stream = self.watch(count=500)
        reader = Thread(target=read_until_cancelled, args=[stream])
        reader.start()
        self.addCleanup(reader.join)
        self.addCleanup(stream.cancel)
        before = self.scrape_all()
        self.put_burst(2000)
        self.assertEqual(
            {WATCHES_LATE}, self.alerts(before, self.scrape_all()) - {CORE_SATURATED, CALLS_SLOW}
        )

    def scrape_as_if_on_its_own_core(self) -> dict[str, Scrape]:
        """Leave out the time that the member has waited for a core, because other tests share the machine."""
        found = scrape(self.leader)
        _, waited_nanoseconds, _ = Path(f"/proc/{self.leader.process.pid}/schedstat").read_text().split()
        return {"m1": found._replace(seconds=found.seconds - int(waited_nanoseconds) / 1e9)}

    def test_core_is_saturated_by_sorted_lists(self) -> None:
        self.start(["m1"])
        for batch in range(100):
            puts = [{"request_put": {"key": b"k/%d/%d" % (batch, number)}} for number in range(100)]
            self.begin("KV/Txn", success=puts).result()
        request = {
            "key": b"k/",
            "range_end": b"k0",
            "sort_target": "VALUE",
            "sort_order": "DESCEND",
            "limit": 1,
        }

        def fires() -> bool:
            before = self.scrape_as_if_on_its_own_core()
            for call in [self.begin("KV/Range", **request) for _ in range(100)]:
                call.result()
            return self.alerts(before, self.scrape_as_if_on_its_own_core()) - {CALLS_SLOW} == {CORE_SATURATED}

        wait_until(fires, CORE_SATURATED)

    def test_cancelled_waits_and_errors_of_the_caller_fire_nothing(self) -> None:
        self.start(flags=["--election-timeout=3000"])
        holder, waiter, missing = 1, 2, 3
        for lease in holder, waiter:
            self.begin("Lease/LeaseGrant", ID=lease, TTL=600).result()
        self.begin("Lock/Lock", name=b"lock", lease=holder).result()
        before = self.scrape_all()
        self.watch().cancel()
        self.watch()
        self.put_burst(10)
        for code, call in (
            (StatusCode.DEADLINE_EXCEEDED, self.begin("Lock/Lock", timeout=2, name=b"lock", lease=waiter)),
            (StatusCode.OUT_OF_RANGE, self.begin("KV/Range", key=b"k", revision=1000)),
            (StatusCode.INVALID_ARGUMENT, self.begin("KV/DeleteRange", key=b"")),
            (StatusCode.NOT_FOUND, self.begin("Lease/LeaseRevoke", ID=missing)),
            (StatusCode.FAILED_PRECONDITION, self.begin("Auth/Authenticate", name="ann")),
            (StatusCode.UNKNOWN, self.begin("Auth/UserAdd", name="ann", password="long" * 20)),
            (StatusCode.UNKNOWN, self.begin("Election/Leader", name=b"election")),
        ):
            self.assertEqual(code, call.code())
        self.put_burst(1)  # follows the cancellations on their connection
        self.assertEqual(set(), self.alerts(before, self.scrape_all()))

    def test_rolling_restart_fires_nothing_even_if_it_never_ends(self) -> None:
        self.start()
        load = self.write()
        for name in self.members.live:
            before = self.scrape_all()
            self.members.stop(name)
            before[name] = Scrape(time.monotonic(), counters={}, gauges={})
            self.members.start(name)
            load.wait_for_more(100, *self.members.live)
            self.assertEqual(set(), self.alerts(before, self.scrape_all()), name)


def read_until_cancelled(stream) -> None:
    try:
        for _ in stream:
            pass
    except RpcError:
        if not stream.cancelled():
            raise
