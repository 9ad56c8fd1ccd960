"""The benchmark harness: validation, workload selection, reports and process management."""

from __future__ import annotations

import io
import itertools
import json
import os
import shutil
import sys
from dataclasses import replace
from pathlib import Path
from typing import cast

from twisted.trial.unittest import SynchronousTestCase

from benchmarks import messages, pods, report
from benchmarks.__main__ import main, parser, resolve_options
from benchmarks.blocking import Client
from benchmarks.certificate import Certificate, make_certificate
from benchmarks.changing import TIMEOUTS, DynamicTableEncoder, timeouts
from benchmarks.clients import ClientResult
from benchmarks.clusters import MemberServer
from benchmarks.engines import BackendResult
from benchmarks.generator import HeaderBlocks
from benchmarks.inbox import ResponseParser, request_frames, request_headers
from benchmarks.large import LargeResult
from benchmarks.load import GeneratorPool, Outcome, parse_h2load
from benchmarks.machine import cpu_model, filesystem
from benchmarks.measure import Result, Run, validate_run
from benchmarks.pods import Pod
from benchmarks.processes import BenchError, ChildProcesses, cpu_seconds, parse_stat
from benchmarks.programs import (
    MemberConfig,
    Program,
    checkout_program,
    find_etcds,
    find_h2load,
    flags,
    member_configs,
    our_command,
    our_program,
    takes_flags,
)
from benchmarks.rows import (
    AT_FOLLOWER,
    EMPTY_START,
    FAILOVER,
    FAILOVER_ROWS,
    FANOUT,
    FOLLOWER_ROWS,
    FULL_START,
    HASHING,
    IDLE,
    LATENCY,
    RANGE,
    ROWS,
    TXN,
    WATCH_ROWS,
    Table,
    select,
    select_among,
)
from benchmarks.servers import Server, start
from benchmarks.session import worst
from benchmarks.starting import StartupBenchmark
from benchmarks.updating import EventValidator
from benchmarks.watchers import MARKER, EventCounter
from benchmarks.watching import WatchResult
from twistedetcd.pb import kv_pb2, rpc_pb2
from twistedetcd.protocols.http2.framing import (
    DATA,
    frame,
)
from twistedetcd.protocols.http2.hpack import Decoder
from twistedetcd.protocols.http2.server import ServerConnection

H2LOAD = """\
starting benchmark...
progress: 100% done

finished in 268.08ms, 3730.29 req/s, 241.48KB/s
requests: 1000 total, 1000 started, 1000 done, 998 succeeded, 2 failed, 0 errored, 0 timeout
status codes: 998 2xx, 0 3xx, 0 4xx, 2 5xx
traffic: 64.73KB (66288) total, 1.96KB (2012) headers (space savings 94.71%), 33.08KB (33874) data
                     min         max         mean         sd        +/- sd
"""


def run(rate: float, cpu_seconds: float = 1.0, problems: tuple[str, ...] = ()) -> Run:
    """A run of one second."""
    return Run(int(rate), 1.0, cpu_seconds, 0.5, 0.9, problems)


class H2loadTests(SynchronousTestCase):
    """Parsing the output of ``h2load``."""

    def test_h2load_summary_yields_successes_and_body_bytes(self) -> None:
        found = parse_h2load(H2LOAD)
        self.assertEqual((998, 33874), found)

    def test_missing_h2load_summary_error_quotes_the_last_line(self) -> None:
        error = self.assertRaises(BenchError, parse_h2load, "starting\nno such file\n")
        self.assertIn("no such file", str(error))


class RunValidationTests(SynchronousTestCase):
    """``h2load`` counts gRPC errors as HTTP 200, so a run needs further validation."""

    def outcome(self, succeeded: int = 10, data_bytes: int = 100, share: float = 0.5) -> Outcome:
        return Outcome(1.0, succeeded, data_bytes, (0.1, share), share + 0.1)

    def test_run_with_all_responses_and_revisions_is_valid(self) -> None:
        self.assertEqual([], validate_run(self.outcome(), 10, 10, 10, 100))

    def test_run_with_a_failed_request_is_invalid(self) -> None:
        self.assertEqual(
            ["9 of 10 requests succeeded"], validate_run(self.outcome(succeeded=9), 10, 10, 10, 100)
        )

    def test_revision_must_grow_by_exactly_the_number_of_writes(self) -> None:
        for growth in (9, 11):
            self.assertEqual(
                [f"the revision grew by {growth}, not 10"], validate_run(self.outcome(), 10, growth, 10, 0)
            )

    def test_read_only_run_that_changes_the_revision_is_invalid(self) -> None:
        self.assertEqual(["the revision grew by 1, not 0"], validate_run(self.outcome(), 10, 1, 0, 100))

    def test_run_with_too_few_response_bytes_is_invalid(self) -> None:
        self.assertEqual(
            ["the responses had 100 bytes, not 101"], validate_run(self.outcome(), 10, 0, 0, 101)
        )

    def test_load_generator_using_over_70_percent_cpu_invalidates_the_run(self) -> None:
        self.assertEqual([], validate_run(self.outcome(share=0.7), 10, 10, 10, 0))
        self.assertEqual(["generator"], validate_run(self.outcome(share=0.71), 10, 10, 10, 0))


class MessagesTests(SynchronousTestCase):
    """The requests have the sizes for which the goals were set."""

    def test_keys_have_18_bytes_and_values_256(self) -> None:
        keys = [messages.key(0), messages.HOT_KEY, *(row.key(4, 9) for row in ROWS), *messages.range_keys()]
        self.assertEqual({18}, set(map(len, keys)))
        self.assertEqual(256, len(messages.VALUE))

    def test_preloaded_keys_are_distinct_across_workloads_rounds_and_connections(self) -> None:
        keys = [
            row.key(number, connection)
            for row in ROWS
            if row.table is not Table.HOT
            for number in range(50)
            for connection in range(row.connections)
        ]
        self.assertEqual(len(keys), len(set(keys)))
        self.assertFalse(set(keys) & set(messages.range_keys()))
        self.assertTrue(set(keys) <= {messages.key(number) for number in range(messages.KEYS_MIN)})

    def test_prefix_range_covers_exactly_the_expected_thousand_keys(self) -> None:
        request = rpc_pb2.RangeRequest.FromString(messages.range_many(b""))
        found = [name for name in map(messages.key, range(20_000)) if request.key <= name < request.range_end]
        self.assertEqual(messages.range_keys(), found)
        self.assertEqual(1000, len(found))

    def test_preload_transactions_put_each_key_once_and_have_equal_size(self) -> None:
        requests = list(messages.preload_transactions(300))
        puts = [
            operation.request_put.key
            for request in requests
            for operation in rpc_pb2.TxnRequest.FromString(request).success
        ]
        self.assertEqual([messages.key(number) for number in range(300)], puts)
        self.assertEqual(1, len(set(map(len, requests))))

    def test_range_response_must_hold_the_expected_keys_and_values(self) -> None:
        good = kv_pb2.KeyValue(key=b"a", value=messages.VALUE)
        bad = kv_pb2.KeyValue(key=b"a", value=b"x")
        responses = [
            rpc_pb2.RangeResponse(kvs=[good], count=1),
            rpc_pb2.RangeResponse(kvs=[bad], count=1),
            rpc_pb2.RangeResponse(kvs=[good], count=2),
            rpc_pb2.RangeResponse(),
        ]
        problems = [messages.range_problem(response.SerializeToString(), [b"a"]) for response in responses]
        self.assertEqual([False, True, True, True], [problem is not None for problem in problems])
        self.assertEqual("the response is not a RangeResponse", messages.range_problem(b"\xff", [b"a"]))


class RowsTests(SynchronousTestCase):
    """Selecting rows by name."""

    def test_workloads_are_selected_by_case_insensitive_name_in_report_order(self) -> None:
        self.assertEqual(["P1", "P3"], [row.name for row in select("p3, P1")])
        self.assertEqual(list(ROWS), select(""))

    def test_selecting_an_unknown_workload_name_is_an_error(self) -> None:
        self.assertIn("no row P99", str(self.assertRaises(BenchError, select, "P1,P99")))

    def test_hot_key_workloads_all_use_the_same_key(self) -> None:
        hot = [row for row in ROWS if row.table is Table.HOT]
        keys = {row.key(n, connection) for row in hot for n in range(5) for connection in range(10)}
        self.assertEqual({messages.HOT_KEY}, keys)


class WatchTests(SynchronousTestCase):
    """The watch benchmarks."""

    def test_watch_and_follower_workloads_can_be_selected_by_name(self) -> None:
        self.assertEqual([FANOUT, LATENCY], select_among(WATCH_ROWS, "p11,P10,P1"))
        self.assertEqual(list(WATCH_ROWS), select_among(WATCH_ROWS, ""))
        self.assertEqual([AT_FOLLOWER], select_among(FOLLOWER_ROWS, "F1,P10"))

    def test_each_event_is_counted_once_however_the_stream_is_split(self) -> None:
        stream = b"".join(b"\0\0%b%d" % (MARKER, number) for number in range(20))
        for size in range(1, 40):
            counter = EventCounter()
            counts = [
                counter.count({1: stream[at : at + size], 3: MARKER[:5]})
                for at in range(0, len(stream), size)
            ]
            self.assertEqual(20, sum(counts), size)

    def test_response_parser_returns_each_streams_buffered_data_only_once(self) -> None:
        inbox = ResponseParser()
        inbox.receive(frame(DATA, 0, 1, b"a") + frame(DATA, 0, 1, b"b") + frame(DATA, 0, 3, b"c"))
        self.assertEqual({1: b"ab", 3: b"c"}, inbox.take_bodies())
        self.assertEqual({}, inbox.take_bodies())

    def test_watch_score_against_etcd_rises_with_more_events_and_with_lower_latency(self) -> None:
        fanout, latency = WatchResult(FANOUT, [100.0], [300.0]), WatchResult(LATENCY, [3.0], [2.0])
        idle = WatchResult(IDLE, [1000.0], [2000.0])
        self.assertEqual([3.0], fanout.ratios)
        self.assertEqual([1.5], latency.ratios)
        self.assertEqual((True, True, None), (fanout.met, latency.met, idle.met))
        fanout.problems.append("etcd: generator")
        text = report.watch_table([fanout, latency, idle])
        self.assertEqual(
            ["invalid", "yes", ""], [line.split("|")[-2].strip() for line in text.splitlines()[4:7]]
        )
        self.assertIn("- P10 is invalid: etcd: generator", text)


class ClusterTests(SynchronousTestCase):
    """The cluster benchmarks."""

    def status(self, leader: int) -> bytes:
        """Return the status response of member 7."""
        header = rpc_pb2.ResponseHeader(member_id=7)
        return rpc_pb2.StatusResponse(header=header, leader=leader).SerializeToString()

    def test_change_of_member_role_invalidates_the_run(self) -> None:
        for is_leader, leader, good in (
            (True, 7, True),
            (True, 8, False),
            (False, 8, True),
            (False, 7, False),
        ):
            client = FixedResponseClient(self.status(leader))
            server = MemberServer("ours", "1", 1, 2, cast(Client, client), is_leader=is_leader)
            self.assertEqual(good, server.problem() is None)

    def test_server_cpu_time_includes_the_other_members(self) -> None:
        one = cpu_seconds(os.getpid())
        both = Server("ours", "1", os.getpid(), 2, cast(Client, None), peer_pids=(os.getpid(),)).cpu_seconds()
        self.assertGreaterEqual(both, 2 * one)

    def test_range_is_the_only_cluster_workload_sent_to_a_follower(self) -> None:
        rows = {row.name: row for row in select("P7,P8,P9")}
        self.assertEqual({Table.CLUSTER}, {row.table for row in rows.values()})
        self.assertEqual(["P9"], [name for name, row in rows.items() if row.at_follower])

    def test_failover_goal_is_met_only_if_the_median_time_is_no_worse_than_etcds(self) -> None:
        self.assertEqual([FAILOVER], select_among(FAILOVER_ROWS, "p7,e1"))
        result = LargeResult(FAILOVER, [1000.0, 1500.0, 2000.0], [1400.0, 1100.0, 9000.0])
        self.assertTrue(result.met)
        self.assertFalse(LargeResult(FAILOVER, [1000.0], [1001.0]).met)
        cells = [cell.strip() for cell in report.times_table("", [result]).splitlines()[-1].split("|")[3:-1]]
        self.assertEqual(
            ["1,500 (1,000..2,000)", "1,400 (1,100..9,000)", "1.07", "1.0", "yes"],
            cells,
        )
        figures = json.loads(json.dumps(report.as_json({}, {}, [], failover=[result])))
        self.assertEqual(("E1", True), (figures["failover"][0]["name"], figures["failover"][0]["met"]))


class FixedResponseClient:
    """A client that returns the same response to every call."""

    def __init__(self, response: bytes) -> None:
        self._response = response

    def call(self, path: bytes, message: bytes) -> bytes:
        return self._response


class ReportTests(SynchronousTestCase):
    """Formatting the results."""

    def result(self, *pairs: tuple[float, float], problems: tuple[str, ...] = ()) -> Result:
        etcd = [run(etcd) for etcd, _ in pairs]
        return Result(ROWS[0], etcd, [run(ours, problems=problems) for _, ours in pairs])

    def test_throughput_ratio_to_etcd_is_computed_separately_for_each_round(self) -> None:
        result = self.result((100, 200), (200, 200), (50, 150))
        self.assertEqual([2.0, 1.0, 3.0], result.ratios)
        self.assertEqual("yes", report.met(result))

    def test_throughput_goal_is_missed_if_the_median_ratio_to_etcd_is_too_low(self) -> None:
        self.assertEqual("no", report.met(self.result((100, 199), (100, 120), (100, 500))))

    def test_invalid_benchmark_result_is_reported_as_invalid_with_its_reason(self) -> None:
        busy = self.result((100, 900), problems=("generator",))
        wrong = self.result((100, 900), problems=("generator", "the revision grew by 1, not 2"))
        self.assertEqual("invalid: generator", report.met(busy))
        self.assertEqual("invalid", report.met(wrong))
        self.assertIn("- P1 is invalid: ours: the revision grew by 1, not 2", report.tables([wrong]))

    def test_table_row_shows_medians_spread_and_cpu_time(self) -> None:
        result = Result(ROWS[0], [run(20_000), run(10_000)], [run(40_000), run(30_000)])
        lines = report.tables([result]).splitlines()
        self.assertEqual(f"## {Table.MANY.value}", lines[0])
        cells = [cell.strip() for cell in lines[4].strip("|").split("|")]
        self.assertEqual(len(report.HEADINGS), len(cells))
        self.assertEqual(
            ["15.0 k (10.0 k..20.0 k)", "35.0 k (30.0 k..40.0 k)", "2.50 (2.00..3.00)", "2.0", "yes"],
            cells[2:7],
        )
        self.assertEqual("75.0 (50.0..100.0)", cells[7])
        self.assertEqual(1, sum(line.startswith("## ") for line in lines))

    def test_row_shows_the_fastest_etcd_and_names_its_version(self) -> None:
        older, newer = (self.result((rate, 100)) for rate in (40, 50))
        older.baseline_version, newer.baseline_version = "3.5.1 (etcd)", "3.6.17 (/x/etcd)"
        self.assertEqual([newer], worst([[older], [newer]]))
        heading, _, line = report.tables([newer]).splitlines()[2:5]
        self.assertEqual(
            ["fastest etcd", "3.6.17"], [text.split("|")[-2].strip() for text in (heading, line)]
        )
        [row] = report.as_json({"etcd": "both"}, {}, [newer])["rows"]
        self.assertEqual("3.6.17 (/x/etcd)", row["beside"])

    def test_invalid_run_or_missed_goal_is_selected_as_the_worst_result(self) -> None:
        good, invalid = self.result((100, 110)), self.result((100, 900), problems=("generator",))
        self.assertEqual([invalid], worst([[good], [invalid]]))
        long, short = (
            LargeResult(HASHING, [ratio], [1.0], turn) for ratio, turn in ((9.0, 60.0), (2.0, 5.0))
        )
        self.assertEqual([long], worst([[short], [long]]))

    def test_table_has_no_version_column_with_a_single_etcd(self) -> None:
        self.assertNotIn("fastest", report.tables([self.result((100, 110))]))

    def test_backend_table_shows_each_backend_with_units(self) -> None:
        result = BackendResult("lmdb", 1234.0, 98_765.0, 0.5, 3 << 20)
        line = report.backend_table([result]).splitlines()[-1]
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        self.assertEqual(["lmdb", "1.23 k", "98.8 k", "0.50 s", "3 MiB"], cells)
        figures = json.loads(json.dumps(report.as_json({}, {}, [], engines=[result])))
        self.assertEqual([result._asdict()], figures["engines"])

    def test_client_table_shows_the_rates_of_each_client(self) -> None:
        result = ClientResult("aetcd", 1234.0, 98_765.0, 950.0, 1_200.0)
        line = report.client_table([result]).splitlines()[-1]
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        self.assertEqual(["aetcd", "1.23 k", "98.8 k", "950", "1.20 k"], cells)
        figures = json.loads(json.dumps(report.as_json({}, {}, [], clients=[result])))
        self.assertEqual([result._asdict()], figures["clients"])

    def test_rate_is_formatted_with_three_significant_digits(self) -> None:
        self.assertEqual(
            ["24.6", "950", "1.23 k", "98.8 k"], [report.rate(n) for n in (24.56, 950.0, 1234.0, 98_765.0)]
        )

    def test_json_report_contains_each_run_and_the_verdict(self) -> None:
        figures = json.loads(json.dumps(report.as_json({"cores": 2}, {"rounds": 1}, [self.result((10, 20))])))
        [row] = figures["rows"]
        self.assertEqual(("P1", 2.0, "yes"), (row["name"], row["ratio"], row["met"]))
        self.assertEqual(20.0, row["ours"][0]["requests_per_second"])
        self.assertEqual(50_000.0, row["ours"][0]["server_cpu_microseconds_per_request"])


class DynamicTableEncoderTests(SynchronousTestCase):
    """The Go-style HPACK encoder stays in step with a decoder's dynamic table."""

    def test_header_blocks_decode_correctly_across_table_evictions(self) -> None:
        encoder, decoder = DynamicTableEncoder(), Decoder()
        constant = request_headers(b"/etcdserverpb.KV/Put", b"127.0.0.1:2379")
        for timeout in itertools.islice(timeouts(), 500):
            headers = [*constant, (b"grpc-timeout", timeout)]
            self.assertEqual(headers, decoder.decode(encoder.encode(headers)))
            self.assertTrue(decoder.has_table_changed, "each block inserts, so none may be remembered")

    def test_repeated_header_is_encoded_as_a_one_byte_index(self) -> None:
        encoder, decoder = DynamicTableEncoder(), Decoder()
        headers = request_headers(b"/a", b"b")
        decoder.decode(encoder.encode(headers))
        block = encoder.encode(headers)
        self.assertEqual(len(headers), len(block))
        self.assertEqual(headers, decoder.decode(block))

    def test_generated_grpc_timeouts_are_distinct_and_just_under_ten_seconds(self) -> None:
        values = list(itertools.islice(timeouts(), TIMEOUTS))
        self.assertEqual(TIMEOUTS, len(set(values)))
        self.assertTrue(all(9 <= int(value[:-1]) / 1e6 < 10 and value[-1:] == b"u" for value in values[:999]))

    def test_server_accepts_requests_with_changing_header_blocks(self) -> None:
        server = ServerConnection(dict)
        blocks = HeaderBlocks(b"/a", b"b").first(100)
        data = b"".join(ResponseParser().out[:2])
        data += b"".join(request_frames(2 * n + 1, block, b"m") for n, block in enumerate(blocks))
        events = server.receive(data)
        bodies = [argument for _, _, argument in events if argument is not None]
        self.assertEqual([b"\0\0\0\0\1m"] * 100, bodies)
        self.assertFalse(server.closed)


class TLSTests(SynchronousTestCase):
    """The TLS benchmarks use a generated certificate."""

    def test_member_with_a_certificate_gets_tls_flags(self) -> None:
        certificate = Certificate("a.crt", "a.key")
        member_config = MemberConfig("a", Path("d"), 1, 2, "", certificate)
        argv = flags(member_config)
        self.assertIn("--cert-file=a.crt", argv)
        self.assertIn("--key-file=a.key", argv)
        self.assertIn("--listen-client-urls=https://127.0.0.1:1", argv)
        self.assertEqual([True, False], [takes_flags(argv) for argv in ("member -x", "member {port}")])

    def test_member_with_a_certificate_serves_puts_over_tls(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        with ChildProcesses() as children:
            server = start(children, our_program(""), directory, make_certificate(directory))
            server.client.call(b"/etcdserverpb.KV/Put", messages.put(b"a"))
            self.assertEqual(2, server.revision())
            self.assertTrue(server.url("/").startswith("https://"))
            server.client.close()


class StartTests(SynchronousTestCase):
    """Startup is timed until the first successful put."""

    def test_startup_measurement_fails_if_the_store_has_unexpected_content(self) -> None:
        directory = Path(self.mktemp())
        with ChildProcesses() as children:
            ours = our_program("")
            starting = StartupBenchmark(children, ours, ours, directory, 200, 2, lambda line: None)
            self.assertLess(0, starting.milliseconds(ours, directory, 0, 0))
            self.assertLess(0, starting.milliseconds(ours, directory, 0, 1))
            error = self.assertRaises(BenchError, starting.milliseconds, ours, directory, 0, 1)
        self.assertEqual("ours started with 1 keys at revision 4.", str(error))

    def test_startup_benchmark_alternates_servers_and_reuses_only_preloaded_data_directories(self) -> None:
        ours = our_program("")
        starts: list[tuple[str, str, int]] = []

        def start(
            benchmark: StartupBenchmark, program: Program, directory: Path, keys: int, puts: int
        ) -> float:
            starts.append((program.name, directory.name, keys + puts))
            return 1000.0 if program is ours else 500.0

        self.patch(StartupBenchmark, "milliseconds", start)
        self.patch(StartupBenchmark, "_fill", lambda benchmark, program, directory: None)
        etcd = replace(ours, name="etcd")
        starting = StartupBenchmark(cast(ChildProcesses, None), etcd, ours, Path(), 200, 2, lambda line: None)
        empty, full = starting.measure([EMPTY_START, FULL_START])
        self.assertEqual(["etcd", "ours", "ours", "etcd"] * 2, [name for name, _, _ in starts])
        self.assertEqual(
            [("B1-0", 0), ("B1-1", 0), ("B2", 200), ("B2", 201)], [tuple(start[1:]) for start in starts[::2]]
        )
        self.assertEqual([(0.5, True)] * 2, [(result.ratio, result.met) for result in (empty, full)])


class KubernetesTests(SynchronousTestCase):
    """The workloads that imitate how Kubernetes updates, watches and lists pods."""

    def test_kubernetes_load_generators_count_every_pod_update_and_complete_pod_list(self) -> None:
        directory = Path(self.mktemp())
        with ChildProcesses() as children:
            server = start(children, our_program(""), directory)
            updating, listing = GeneratorPool(children, "updating"), GeneratorPool(children, "listing")
            before = server.revision()
            for _ in range(2):
                done = updating.run(server.port, TXN, [pods.watch(b"")], 50, 8)
                self.assertEqual(50, done.succeeded)
            self.assertEqual(100, server.revision() - before)
            for _ in server.client.call_each(TXN.encode(), list(pods.preload_transactions())):
                pass
            done = listing.run(server.port, RANGE, [pods.page()], 2, 1)
            self.assertEqual(2, done.succeeded)
            self.assertLess(2 * pods.COUNT * len(pods.VALUE), done.data_bytes)
            server.client.close()

    def test_pod_page_must_have_500_keys_and_the_remaining_count(self) -> None:
        pairs = [kv_pb2.KeyValue(key=pods.key(pods.LISTED, n), value=pods.VALUE) for n in range(500, 1000)]
        for count, more, key_count in (
            (9500, True, 500),
            (10_000, True, 500),
            (9500, False, 500),
            (9500, True, 499),
        ):
            response = rpc_pb2.RangeResponse(
                kvs=pairs[:key_count], count=count, more=more
            ).SerializeToString()
            self.assertEqual(
                (count, more, key_count) == (9500, True, 500), pods.page_problem(response, 1) is None
            )

    def test_missing_event_or_wrong_prev_kv_is_not_counted_as_valid(self) -> None:

        def event(revision: int, before: int) -> kv_pb2.Event:
            pair = kv_pb2.KeyValue(mod_revision=revision, version=2)
            return kv_pb2.Event(kv=pair, prev_kv=kv_pb2.KeyValue(version=before))

        for received, valid_count in (
            ([event(8, 1), event(9, 1)], 2),
            ([event(8, 1), event(9, 0)], 1),
            ([event(8, 1), event(10, 1)], 1),
        ):
            events = EventValidator(7)
            events.apply_response(rpc_pb2.WatchResponse(events=received).SerializeToString())
            self.assertEqual((2, valid_count), (events.seen, events.valid))

    def test_pod_update_compares_mod_revision_and_rereads_on_conflict(self) -> None:
        pod = Pod(1)
        pod.revision = 5
        request = rpc_pb2.TxnRequest.FromString(pod.update())
        [compare], [put], [read] = request.compare, request.success, request.failure
        self.assertEqual((rpc_pb2.Compare.MOD, 5), (compare.target, compare.mod_revision))
        self.assertEqual((pod.key, pod.key), (put.request_put.key, read.request_range.key))
        seen = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(mod_revision=6)])
        conflict = rpc_pb2.TxnResponse(responses=[rpc_pb2.ResponseOp(response_range=seen)])
        self.assertFalse(pod.apply_response(conflict.SerializeToString()))
        self.assertEqual(6, pod.revision)


class ProgramTests(SynchronousTestCase):
    """Locating programs and building their command lines."""

    def test_etcd_environment_variable_names_the_binary_with_no_fallback_to_path(self) -> None:
        self.assertEqual([sys.executable], find_etcds({"ETCD": sys.executable}))
        error = self.assertRaises(BenchError, find_etcds, {"ETCD": f"{sys.executable},/no/such/etcd"})
        self.assertIn("names /no/such/etcd,", str(error))

    def test_etcd_environment_variable_may_list_several_binaries_and_duplicates_are_dropped(self) -> None:
        shell = shutil.which("sh")
        self.assertEqual(
            [sys.executable, shell], find_etcds({"ETCD": f"{sys.executable}, sh,{sys.executable},"})
        )

    def test_baseline_directory_for_a_comparison_must_be_a_source_checkout(self) -> None:
        checkout = Path(__file__).parents[2]
        program = checkout_program(checkout)
        self.assertEqual({"PYTHONPATH": str(checkout)}, program.extra_environment)
        self.assertNotIn(
            "--quota-backend-bytes", " ".join(program.argv(MemberConfig("a", Path("d"), 1, 2, "")))
        )
        error = self.assertRaises(BenchError, checkout_program, checkout / "tests")
        self.assertIn("not a checkout", str(error))

    def test_missing_h2load_error_names_the_package(self) -> None:
        self.patch(os, "environ", {"PATH": "/nonexistent"})
        self.assertIn("nghttp2-client", str(self.assertRaises(BenchError, find_h2load)))

    def test_custom_command_gets_etcd_flags_or_substituted_placeholders(self) -> None:
        member_config = MemberConfig("a", Path("d"), 1, 2, "a=x")
        self.assertEqual(["member", "-x", "--name=a"], our_command("member -x", member_config)[:3])
        argv = "member {directory} --port={port} {name} {cluster}"
        self.assertEqual(["member", "d", "--port=1", "a", "a=x"], our_command(argv, member_config))
        self.assertEqual("twistedetcd", Path(our_command("", member_config)[0]).name)

    def test_cluster_members_get_distinct_ports_and_one_initial_cluster(self) -> None:
        found = member_configs(Path("d"), 3)
        ports = {port for member_config in found for port in (member_config.port, member_config.peer_port)}
        self.assertEqual((6, 3), (len(ports), len({member_config.data for member_config in found})))
        [cluster] = {member_config.cluster for member_config in found}
        self.assertEqual(
            [f"{member_config.name}=http://127.0.0.1:{member_config.peer_port}" for member_config in found],
            cluster.split(","),
        )


class OptionsTests(SynchronousTestCase):
    """Command-line defaults and validation."""

    def test_default_is_five_rounds_on_100000_keys_unless_quick(self) -> None:
        options = parser().parse_args([])
        resolve_options(options)
        self.assertEqual((5, 100_000), (options.rounds, options.keys))
        options = parser().parse_args(["--quick", "--seconds", "2"])
        resolve_options(options)
        self.assertEqual((1, 2.0), (options.rounds, options.seconds))

    def test_leader_kills_default_to_twenty_and_must_be_positive(self) -> None:
        for argv, kills in (([], 20), (["--kills", "3"], 3), (["--quick"], 2)):
            options = parser().parse_args(argv)
            resolve_options(options)
            self.assertEqual(kills, options.kills)
        options = parser().parse_args(["--kills", "-1"])
        self.assertRaises(BenchError, resolve_options, options)

    def test_warm_up_defaults_to_a_fifth_of_a_run(self) -> None:
        for argv, seconds in (("", 0.4), ("--seconds=1", 0.2), ("--warm-up=20", 20), ("--warm-up=0", 0)):
            options = parser().parse_args(argv.split())
            resolve_options(options)
            self.assertEqual(seconds, options.warm_up)
        for argv in (["--warm-up=-1"], ["--warm-up=5", "--requests=100"]):
            self.assertRaises(BenchError, resolve_options, parser().parse_args(argv))

    def test_too_small_or_uneven_key_count_is_rejected(self) -> None:
        for keys in ("100", "20001"):
            options = parser().parse_args(["--keys", keys])
            self.assertRaises(BenchError, resolve_options, options)

    def test_zero_counts_and_missing_json_directory_are_rejected_early(self) -> None:
        for word in ("--rounds=0", "--seconds=0", "--kills=0", "--keys=0", f"--json={self.mktemp()}/figures"):
            self.assertRaises(BenchError, resolve_options, parser().parse_args([word]))

    def test_idle_watches_must_be_a_non_negative_multiple_of_1000(self) -> None:
        for count in ("-1000", "1500"):
            options = parser().parse_args(["--idle-watches", count])
            self.assertRaises(BenchError, resolve_options, options)

    def test_usage_error_prints_one_line_and_exits_with_status_1(self) -> None:
        errors = io.StringIO()
        self.patch(sys, "stderr", errors)
        self.assertEqual(1, main(["--rows", "nothing"]))
        self.assertEqual(1, errors.getvalue().count("\n"))


class ProcessesTests(SynchronousTestCase):
    """Child processes are accounted for and cleaned up."""

    def test_proc_stat_is_parsed_despite_parentheses_in_the_name(self) -> None:
        ticks = os.sysconf("SC_CLK_TCK")
        text = f"7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 {2 * ticks} {ticks} 0 0 20\n"
        self.assertEqual(3.0, parse_stat(text))

    def test_leaving_the_context_after_an_error_kills_running_children(self) -> None:

        def leave() -> None:
            with ChildProcesses() as children:
                started.append(children.spawn(["sleep", "1000"]))
                raise BenchError("stop")

        started: list[object] = []
        self.assertRaises(BenchError, leave)
        [process] = started
        self.assertEqual(-9, getattr(process, "returncode", None))

    def test_child_process_outputs_are_returned_in_spawn_order(self) -> None:
        with ChildProcesses() as children:
            processes = [children.spawn(["sh", "-c", f"read x; echo {n}"], stdin=-1) for n in (1, 2)]
            for process in reversed(processes):
                assert process.stdin is not None, "a pipe was asked for"
                process.stdin.close()
            self.assertEqual(["1\n", "2\n"], [end.text for end in children.finish(processes)])

    def test_unexpected_exit_of_another_child_aborts_the_wait(self) -> None:
        with ChildProcesses() as children:
            children.spawn(["true"])
            load = children.spawn(["sleep", "1000"])
            error = self.assertRaises(BenchError, children.finish, [load])
        self.assertEqual("true exited during the benchmark.", str(error))

    def test_already_reaped_child_does_not_abort_the_wait(self) -> None:
        with ChildProcesses() as children:
            children.spawn(["true"]).wait()
            [end] = children.finish([children.spawn(["echo", "1"])])
        self.assertEqual("1\n", end.text)

    def test_missing_program_is_named_in_the_error(self) -> None:
        with ChildProcesses() as children:
            error = self.assertRaises(BenchError, children.spawn, ["/no/such/program"])
        self.assertIn("/no/such/program", str(error))


class MachineTests(SynchronousTestCase):
    """The description of the benchmark host."""

    def test_cpu_model_is_that_of_the_first_processor(self) -> None:
        self.assertEqual("A  B @ 2", cpu_model("processor\t: 0\nmodel name\t: A  B @ 2\nmodel name\t: C\n"))

    def test_filesystem_is_that_of_the_deepest_and_latest_mount(self) -> None:
        mounts = "a / ext4 rw 0 0\nb /tmp tmpfs rw 0 0\nc /tmp xfs rw 0 0\n"
        self.assertEqual("xfs", filesystem(mounts, Path("/tmp/x")))
        self.assertEqual("ext4", filesystem(mounts, Path("/tmpx")))
