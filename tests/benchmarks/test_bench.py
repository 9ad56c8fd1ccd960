"""What the bench counts, and how it shows it: the parts that need no server and no load."""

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
from benchmarks.__main__ import main, parser, settle_options
from benchmarks.blocking import Client
from benchmarks.certificate import Certificate, make_certificate
from benchmarks.changing import TIMEOUTS, ChangingEncoder, timeouts
from benchmarks.clients import ClientResult
from benchmarks.clusters import MemberServer
from benchmarks.engines import EngineResult
from benchmarks.generator import Blocks
from benchmarks.inbox import Inbox, request_frames, request_headers
from benchmarks.large import LargeResult
from benchmarks.load import Generators, Outcome, parse_h2load
from benchmarks.machine import cpu_model, filesystem
from benchmarks.measure import Result, Run, judge
from benchmarks.pods import Pod
from benchmarks.processes import BenchError, Children, cpu_seconds, parse_stat
from benchmarks.programs import (
    Place,
    Program,
    find_etcds,
    find_h2load,
    flags,
    older_program,
    our_command,
    our_program,
    places,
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
from benchmarks.starting import Starting
from benchmarks.updating import Events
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
    """``h2load`` tells what it did in words for people."""

    def test_summary(self) -> None:
        """Successes and the bytes of the bodies are what a run is judged by."""
        found = parse_h2load(H2LOAD)
        self.assertEqual((998, 33874), found)

    def test_no_summary(self) -> None:
        """Without a summary there is no figure, and its last word says why."""
        error = self.assertRaises(BenchError, parse_h2load, "starting\nno such file\n")
        self.assertIn("no such file", str(error))


class JudgeTests(SynchronousTestCase):
    """``h2load`` counts HTTP 200, which gRPC's errors have too: a run counts only if more was seen."""

    def outcome(self, succeeded: int = 10, data_bytes: int = 100, share: float = 0.5) -> Outcome:
        return Outcome(1.0, succeeded, data_bytes, (0.1, share), share + 0.1)

    def test_good(self) -> None:
        """All answered, all writes in the store, all bytes there: no problem."""
        self.assertEqual([], judge(self.outcome(), 10, 10, 10, 100))

    def test_failed_calls(self) -> None:
        """Every request must have succeeded."""
        self.assertEqual(["9 of 10 requests succeeded"], judge(self.outcome(succeeded=9), 10, 10, 10, 100))

    def test_revision(self) -> None:
        """The revision grows by one for each write: neither less nor more."""
        for grown in (9, 11):
            self.assertEqual(
                [f"the revision grew by {grown}, not 10"], judge(self.outcome(), 10, grown, 10, 0)
            )

    def test_reads_leave_the_revision(self) -> None:
        """A store that moved while it was only read was written to by somebody else."""
        self.assertEqual(["the revision grew by 1, not 0"], judge(self.outcome(), 10, 1, 0, 100))

    def test_short_answers(self) -> None:
        """Fewer bytes than the answers must have: some were errors."""
        self.assertEqual(["the responses had 100 bytes, not 101"], judge(self.outcome(), 10, 0, 0, 101))

    def test_busy_generator(self) -> None:
        """One process above 70 % of a core is enough: its connection waited for it, not for the server."""
        self.assertEqual([], judge(self.outcome(share=0.7), 10, 10, 10, 0))
        self.assertEqual(["generator"], judge(self.outcome(share=0.71), 10, 10, 10, 0))


class MessagesTests(SynchronousTestCase):
    """What is asked has the sizes that the goals were set for."""

    def test_sizes(self) -> None:
        """Keys have 18 bytes, values 256."""
        keys = [messages.key(0), messages.HOT_KEY, *(row.key(4, 9) for row in ROWS), *messages.range_keys()]
        self.assertEqual({18}, set(map(len, keys)))
        self.assertEqual(256, len(messages.VALUE))

    def test_own_keys(self) -> None:
        """Connections, rounds and rows have keys of their own, which exist and which no long range reads."""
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

    def test_long_range(self) -> None:
        """The prefix holds the thousand keys that are expected, and no others."""
        request = rpc_pb2.RangeRequest.FromString(messages.range_many(b""))
        found = [name for name in map(messages.key, range(20_000)) if request.key <= name < request.range_end]
        self.assertEqual(messages.range_keys(), found)
        self.assertEqual(1000, len(found))

    def test_filling(self) -> None:
        """The transactions put every key once, and are of one size, as `Client.call_each` wants them."""
        requests = list(messages.filling(300))
        puts = [
            operation.request_put.key
            for request in requests
            for operation in rpc_pb2.TxnRequest.FromString(request).success
        ]
        self.assertEqual([messages.key(number) for number in range(300)], puts)
        self.assertEqual(1, len(set(map(len, requests))))

    def test_range_problem(self) -> None:
        """An answer must hold the keys asked for, each with the value that was put."""
        good = kv_pb2.KeyValue(key=b"a", value=messages.VALUE)
        bad = kv_pb2.KeyValue(key=b"a", value=b"x")
        answers = [
            rpc_pb2.RangeResponse(kvs=[good], count=1),
            rpc_pb2.RangeResponse(kvs=[bad], count=1),
            rpc_pb2.RangeResponse(kvs=[good], count=2),
            rpc_pb2.RangeResponse(),
        ]
        problems = [messages.range_problem(answer.SerializeToString(), [b"a"]) for answer in answers]
        self.assertEqual([False, True, True, True], [problem is not None for problem in problems])
        self.assertEqual("the response is not a RangeResponse", messages.range_problem(b"\xff", [b"a"]))


class RowsTests(SynchronousTestCase):
    """A row is chosen by its name."""

    def test_select(self) -> None:
        """Rows come in the order of the table, whatever the case; no names mean all."""
        self.assertEqual(["P1", "P3"], [row.name for row in select("p3, P1")])
        self.assertEqual(list(ROWS), select(""))

    def test_unknown(self) -> None:
        """A row that is not there is a mistake, not an empty result."""
        self.assertIn("no row P99", str(self.assertRaises(BenchError, select, "P1,P99")))

    def test_hot_key(self) -> None:
        """In the second table all connections use the one key that has a history."""
        hot = [row for row in ROWS if row.table is Table.HOT]
        keys = {row.key(n, connection) for row in hot for n in range(5) for connection in range(10)}
        self.assertEqual({messages.HOT_KEY}, keys)


class WatchTests(SynchronousTestCase):
    """Rows about watches."""

    def test_select(self) -> None:
        """They are chosen like the others, and the others without them."""
        self.assertEqual([FANOUT, LATENCY], select_among(WATCH_ROWS, "p11,P10,P1"))
        self.assertEqual(list(WATCH_ROWS), select_among(WATCH_ROWS, ""))
        self.assertEqual([AT_FOLLOWER], select_among(FOLLOWER_ROWS, "F1,P10"))

    def test_count(self) -> None:
        """Every event is counted once, however the stream is cut and whatever comes on others."""
        stream = b"".join(b"\0\0%b%d" % (MARKER, number) for number in range(20))
        for size in range(1, 40):
            counter = EventCounter()
            counts = [
                counter.count({1: stream[at : at + size], 3: MARKER[:5]})
                for at in range(0, len(stream), size)
            ]
            self.assertEqual(20, sum(counts), size)

    def test_bodies(self) -> None:
        """What came of a stream that lasts is handed over once."""
        inbox = Inbox()
        inbox.receive(frame(DATA, 0, 1, b"a") + frame(DATA, 0, 1, b"b") + frame(DATA, 0, 3, b"c"))
        self.assertEqual({1: b"ab", 3: b"c"}, inbox.take_bodies())
        self.assertEqual({}, inbox.take_bodies())

    def test_better(self) -> None:
        """More events are better, and less time; a figure that is only told meets nothing."""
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
    """Rows about clusters."""

    def status(self, leader: int) -> bytes:
        """What member 7 says of itself."""
        header = rpc_pb2.ResponseHeader(member_id=7)
        return rpc_pb2.StatusResponse(header=header, leader=leader).SerializeToString()

    def test_problem(self) -> None:
        """Who was measured as the leader must lead, and as a follower must not, to the end of the run."""
        for leads, leader, good in ((True, 7, True), (True, 8, False), (False, 8, True), (False, 7, False)):
            client = SpokenFor(self.status(leader))
            server = MemberServer("ours", "1", 1, 2, cast(Client, client), leads=leads)
            self.assertEqual(good, server.problem() is None)

    def test_cpu(self) -> None:
        """What the other members use counts too."""
        one = cpu_seconds(os.getpid())
        both = Server("ours", "1", os.getpid(), 2, cast(Client, None), fellows=(os.getpid(),)).cpu_seconds()
        self.assertGreaterEqual(both, 2 * one)

    def test_places_of_rows(self) -> None:
        """Puts go to the leader, as those of etcd's benchmark do; a read may go to a follower."""
        rows = {row.name: row for row in select("P7,P8,P9")}
        self.assertEqual({Table.CLUSTER}, {row.table for row in rows.values()})
        self.assertEqual(["P9"], [name for name, row in rows.items() if row.at_follower])

    def test_failover(self) -> None:
        """The medians are compared, since chance decides when a follower gives its leader up."""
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


class SpokenFor:
    """A client whose server always says the same."""

    def __init__(self, answer: bytes) -> None:
        self._answer = answer

    def call(self, path: bytes, message: bytes) -> bytes:
        return self._answer


class ReportTests(SynchronousTestCase):
    """The tables say what was measured, and nothing that was not."""

    def result(self, *pairs: tuple[float, float], problems: tuple[str, ...] = ()) -> Result:
        etcd = [run(etcd) for etcd, _ in pairs]
        return Result(ROWS[0], etcd, [run(ours, problems=problems) for _, ours in pairs])

    def test_ratio_by_round(self) -> None:
        """Rates of one round are compared with each other: the machine was the same for both."""
        result = self.result((100, 200), (200, 200), (50, 150))
        self.assertEqual([2.0, 1.0, 3.0], result.ratios)
        self.assertEqual("yes", report.met(result))

    def test_goal_missed(self) -> None:
        """The median ratio decides, not the best round."""
        self.assertEqual("no", report.met(self.result((100, 199), (100, 120), (100, 500))))

    def test_invalid(self) -> None:
        """A row that does not count meets no goal, however fast it looked, and its reason stands below."""
        busy = self.result((100, 900), problems=("generator",))
        wrong = self.result((100, 900), problems=("generator", "the revision grew by 1, not 2"))
        self.assertEqual("invalid: generator", report.met(busy))
        self.assertEqual("invalid", report.met(wrong))
        self.assertIn("- P1 is invalid: ours: the revision grew by 1, not 2", report.tables([wrong]))

    def test_table(self) -> None:
        """One line a row under the table's heading: medians, their spread, the CPU time of a request."""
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

    def test_fastest_etcd(self) -> None:
        """Of several etcds a row shows the one that was fastest in it, and names its version."""
        older, newer = (self.result((rate, 100)) for rate in (40, 50))
        older.beside, newer.beside = "3.5.1 (etcd)", "3.6.17 (/x/etcd)"
        self.assertEqual([newer], worst([[older], [newer]]))
        heading, _, line = report.tables([newer]).splitlines()[2:5]
        self.assertEqual(
            ["fastest etcd", "3.6.17"], [text.split("|")[-2].strip() for text in (heading, line)]
        )
        [row] = report.as_json({"etcd": "both"}, {}, [newer])["rows"]
        self.assertEqual("3.6.17 (/x/etcd)", row["beside"])

    def test_worst(self) -> None:
        """A result that does not count hides behind no other, nor does a turn that was too long."""
        good, invalid = self.result((100, 110)), self.result((100, 900), problems=("generator",))
        self.assertEqual([invalid], worst([[good], [invalid]]))
        long, short = (
            LargeResult(HASHING, [ratio], [1.0], turn) for ratio, turn in ((9.0, 60.0), (2.0, 5.0))
        )
        self.assertEqual([long], worst([[short], [long]]))

    def test_one_etcd(self) -> None:
        """Beside one etcd no version is in the table."""
        self.assertNotIn("fastest", report.tables([self.result((100, 110))]))

    def test_engines(self) -> None:
        """The table of engines has a line for each, with units."""
        result = EngineResult("lmdb", 1234.0, 98_765.0, 0.5, 3 << 20)
        line = report.engine_table([result]).splitlines()[-1]
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        self.assertEqual(["lmdb", "1.23 k", "98.8 k", "0.50 s", "3 MiB"], cells)
        figures = json.loads(json.dumps(report.as_json({}, {}, [], engines=[result])))
        self.assertEqual([result._asdict()], figures["engines"])

    def test_clients(self) -> None:
        """So has that of clients."""
        result = ClientResult("aetcd", 1234.0, 98_765.0, 950.0, 1_200.0)
        line = report.client_table([result]).splitlines()[-1]
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        self.assertEqual(["aetcd", "1.23 k", "98.8 k", "950", "1.20 k"], cells)
        figures = json.loads(json.dumps(report.as_json({}, {}, [], clients=[result])))
        self.assertEqual([result._asdict()], figures["clients"])

    def test_rate(self) -> None:
        """Three digits, whatever the size."""
        self.assertEqual(
            ["24.6", "950", "1.23 k", "98.8 k"], [report.rate(n) for n in (24.56, 950.0, 1234.0, 98_765.0)]
        )

    def test_json(self) -> None:
        """A program finds every run, and the verdict."""
        figures = json.loads(json.dumps(report.as_json({"cores": 2}, {"rounds": 1}, [self.result((10, 20))])))
        [row] = figures["rows"]
        self.assertEqual(("P1", 2.0, "yes"), (row["name"], row["ratio"], row["met"]))
        self.assertEqual(20.0, row["ours"][0]["requests_per_second"])
        self.assertEqual(50_000.0, row["ours"][0]["server_cpu_microseconds_per_request"])


class ChangingTests(SynchronousTestCase):
    """Header blocks as Go makes them keep both ends' tables the same."""

    def test_decodes(self) -> None:
        """Every block means what was given, also after the table overflowed many times."""
        encoder, decoder = ChangingEncoder(), Decoder()
        constant = request_headers(b"/etcdserverpb.KV/Put", b"127.0.0.1:2379")
        for timeout in itertools.islice(timeouts(), 500):
            headers = [*constant, (b"grpc-timeout", timeout)]
            self.assertEqual(headers, decoder.decode(encoder.encode(headers)))
            self.assertTrue(decoder.touched, "each block inserts, so none may be remembered")

    def test_constant_headers_shrink(self) -> None:
        """What was sent before is an index of one byte."""
        encoder, decoder = ChangingEncoder(), Decoder()
        headers = request_headers(b"/a", b"b")
        decoder.decode(encoder.encode(headers))
        block = encoder.encode(headers)
        self.assertEqual(len(headers), len(block))
        self.assertEqual(headers, decoder.decode(block))

    def test_timeouts(self) -> None:
        """No value comes twice before all had their turn; each has at most gRPC's eight digits."""
        values = list(itertools.islice(timeouts(), TIMEOUTS))
        self.assertEqual(TIMEOUTS, len(set(values)))
        self.assertTrue(all(9 <= int(value[:-1]) / 1e6 < 10 and value[-1:] == b"u" for value in values[:999]))

    def test_server_takes_them(self) -> None:
        """The blocks, in frames, are whole requests for our own state machine."""
        server = ServerConnection(dict)
        blocks = Blocks(b"/a", b"b").first(100)
        data = b"".join(Inbox().out[:2])
        data += b"".join(request_frames(2 * n + 1, block, b"m") for n, block in enumerate(blocks))
        events = server.receive(data)
        bodies = [argument for _, _, argument in events if argument is not None]
        self.assertEqual([b"\0\0\0\0\1m"] * 100, bodies)
        self.assertFalse(server.closed)


class SecureTests(SynchronousTestCase):
    """Over TLS both servers get the same certificate, which is made for them."""

    def test_flags(self) -> None:
        """A member with a certificate serves its clients over TLS alone."""
        certificate = Certificate("a.crt", "a.key")
        place = Place("a", Path("d"), 1, 2, "", certificate)
        words = flags(place)
        self.assertIn("--cert-file=a.crt", words)
        self.assertIn("--key-file=a.key", words)
        self.assertIn("--listen-client-urls=https://127.0.0.1:1", words)
        self.assertEqual([True, False], [takes_flags(words) for words in ("member -x", "member {port}")])

    def test_put(self) -> None:
        """What is measured is a member that answers over TLS, and whose certificate the client checks."""
        directory = Path(self.mktemp())
        directory.mkdir()
        with Children() as children:
            server = start(children, our_program(""), directory, make_certificate(directory))
            server.client.call(b"/etcdserverpb.KV/Put", messages.put(b"a"))
            self.assertEqual(2, server.revision())
            self.assertTrue(server.url("/").startswith("https://"))
            server.client.close()


class StartTests(SynchronousTestCase):
    """A start ends with the first put that is answered."""

    def test_put(self) -> None:
        """It counts if the member has what was put before, and nothing else."""
        directory = Path(self.mktemp())
        with Children() as children:
            ours = our_program("")
            starting = Starting(children, ours, ours, directory, 200, 2, lambda line: None)
            self.assertLess(0, starting.milliseconds(ours, directory, 0, 0))
            self.assertLess(0, starting.milliseconds(ours, directory, 0, 1))
            error = self.assertRaises(BenchError, starting.milliseconds, ours, directory, 0, 1)
        self.assertEqual("ours started with 1 keys at revision 4.", str(error))

    def test_turns(self) -> None:
        """Both take turns in being first, and each start is of a new store, unless many keys are in it."""
        ours = our_program("")
        starts: list[tuple[str, str, int]] = []

        def start(own: Starting, program: Program, directory: Path, keys: int, puts: int) -> float:
            starts.append((program.name, directory.name, keys + puts))
            return 1000.0 if program is ours else 500.0

        self.patch(Starting, "milliseconds", start)
        self.patch(Starting, "_fill", lambda own, program, directory: None)
        etcd = replace(ours, name="etcd")
        starting = Starting(cast(Children, None), etcd, ours, Path(), 200, 2, lambda line: None)
        empty, full = starting.measure([EMPTY_START, FULL_START])
        self.assertEqual(["etcd", "ours", "ours", "etcd"] * 2, [name for name, _, _ in starts])
        self.assertEqual(
            [("B1-0", 0), ("B1-1", 0), ("B2", 200), ("B2", 201)], [tuple(start[1:]) for start in starts[::2]]
        )
        self.assertEqual([(0.5, True)] * 2, [(result.ratio, result.met) for result in (empty, full)])


class KubernetesTests(SynchronousTestCase):
    """Pods are updated, watched and listed as Kubernetes does it, and what is wrong does not count."""

    def test_load(self) -> None:
        """Every update and its event, and every whole list, is counted; each update is one revision."""
        directory = Path(self.mktemp())
        with Children() as children:
            server = start(children, our_program(""), directory)
            updating, listing = Generators(children, "updating"), Generators(children, "listing")
            before = server.revision()
            for _ in range(2):
                done = updating.run(server.port, TXN, [pods.watch(b"")], 50, 8)
                self.assertEqual(50, done.succeeded)
            self.assertEqual(100, server.revision() - before)
            for _ in server.client.call_each(TXN.encode(), list(pods.filling())):
                pass
            done = listing.run(server.port, RANGE, [pods.page()], 2, 1)
            self.assertEqual(2, done.succeeded)
            self.assertLess(2 * pods.COUNT * len(pods.VALUE), done.data_bytes)
            server.client.close()

    def test_page(self) -> None:
        """A page holds its 500 keys, and says how many are left."""
        pairs = [kv_pb2.KeyValue(key=pods.key(pods.LISTED, n), value=pods.VALUE) for n in range(500, 1000)]
        for count, more, held in (
            (9500, True, 500),
            (10_000, True, 500),
            (9500, False, 500),
            (9500, True, 499),
        ):
            answer = rpc_pb2.RangeResponse(kvs=pairs[:held], count=count, more=more).SerializeToString()
            self.assertEqual((count, more, held) == (9500, True, 500), pods.page_problem(answer, 1) is None)

    def test_events(self) -> None:
        """An event that is missing, or that does not say what the pod was before, is noticed."""

        def event(revision: int, before: int) -> kv_pb2.Event:
            pair = kv_pb2.KeyValue(mod_revision=revision, version=2)
            return kv_pb2.Event(kv=pair, prev_kv=kv_pb2.KeyValue(version=before))

        for came, right in (
            ([event(8, 1), event(9, 1)], 2),
            ([event(8, 1), event(9, 0)], 1),
            ([event(8, 1), event(10, 1)], 1),
        ):
            events = Events(7)
            events.take(rpc_pb2.WatchResponse(events=came).SerializeToString())
            self.assertEqual((2, right), (events.seen, events.right))

    def test_update(self) -> None:
        """A pod is put if it is as it was last seen; if not, the answer tells how it is."""
        pod = Pod(1)
        pod.revision = 5
        request = rpc_pb2.TxnRequest.FromString(pod.update())
        [compare], [put], [read] = request.compare, request.success, request.failure
        self.assertEqual((rpc_pb2.Compare.MOD, 5), (compare.target, compare.mod_revision))
        self.assertEqual((pod.key, pod.key), (put.request_put.key, read.request_range.key))
        seen = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(mod_revision=6)])
        refused = rpc_pb2.TxnResponse(responses=[rpc_pb2.ResponseOp(response_range=seen)])
        self.assertFalse(pod.take(refused.SerializeToString()))
        self.assertEqual(6, pod.revision)


class FindingTests(SynchronousTestCase):
    """What is missing is said in one sentence."""

    def test_etcd_named(self) -> None:
        """``ETCD`` comes first; if it names nothing, nothing else is taken in its place."""
        self.assertEqual([sys.executable], find_etcds({"ETCD": sys.executable}))
        error = self.assertRaises(BenchError, find_etcds, {"ETCD": f"{sys.executable},/no/such/etcd"})
        self.assertIn("names /no/such/etcd,", str(error))

    def test_several_etcds(self) -> None:
        """``ETCD`` may name several, with commas between them; each is measured once."""
        shell = shutil.which("sh")
        self.assertEqual(
            [sys.executable, shell], find_etcds({"ETCD": f"{sys.executable}, sh,{sys.executable},"})
        )

    def test_older_version(self) -> None:
        """An older checkout of ours runs in etcd's place, with its own code; another directory is refused."""
        checkout = Path(__file__).parents[2]
        program = older_program(checkout)
        self.assertEqual({"PYTHONPATH": str(checkout)}, program.variables)
        self.assertNotIn("--quota-backend-bytes", " ".join(program.words(Place("a", Path("d"), 1, 2, ""))))
        error = self.assertRaises(BenchError, older_program, checkout / "tests")
        self.assertIn("not a checkout", str(error))

    def test_h2load_missing(self) -> None:
        """The sentence names the package."""
        self.patch(os, "environ", {"PATH": "/nonexistent"})
        self.assertIn("nghttp2-client", str(self.assertRaises(BenchError, find_h2load)))

    def test_our_command(self) -> None:
        """A command of one's own is given etcd's flags, or tells where the values go."""
        place = Place("a", Path("d"), 1, 2, "a=x")
        self.assertEqual(["member", "-x", "--name=a"], our_command("member -x", place)[:3])
        words = "member {directory} --port={port} {name} {cluster}"
        self.assertEqual(["member", "d", "--port=1", "a", "a=x"], our_command(words, place))
        self.assertEqual("twistedetcd", Path(our_command("", place)[0]).name)

    def test_places(self) -> None:
        """The members of a cluster have names, stores and ports of their own, and all know of all."""
        found = places(Path("d"), 3)
        ports = {port for place in found for port in (place.port, place.peer_port)}
        self.assertEqual((6, 3), (len(ports), len({place.data for place in found})))
        [cluster] = {place.cluster for place in found}
        self.assertEqual(
            [f"{place.name}=http://127.0.0.1:{place.peer_port}" for place in found], cluster.split(",")
        )


class OptionsTests(SynchronousTestCase):
    """The defaults fit the goals; ``--quick`` only shows that all works."""

    def test_defaults(self) -> None:
        """Five rounds on 100,000 keys, unless told otherwise."""
        options = parser().parse_args([])
        settle_options(options)
        self.assertEqual((5, 100_000), (options.rounds, options.keys))
        options = parser().parse_args(["--quick", "--seconds", "2"])
        settle_options(options)
        self.assertEqual((1, 2.0), (options.rounds, options.seconds))

    def test_kills(self) -> None:
        """Twenty leaders, or as many as were asked for."""
        for words, kills in (([], 20), (["--kills", "3"], 3), (["--quick"], 2)):
            options = parser().parse_args(words)
            settle_options(options)
            self.assertEqual(kills, options.kills)
        options = parser().parse_args(["--kills", "-1"])
        self.assertRaises(BenchError, settle_options, options)

    def test_warm_up(self) -> None:
        """A fifth of a run, or as long as was asked for."""
        for words, seconds in (("", 0.4), ("--seconds=1", 0.2), ("--warm-up=20", 20), ("--warm-up=0", 0)):
            options = parser().parse_args(words.split())
            settle_options(options)
            self.assertEqual(seconds, options.warm_up)
        for words in (["--warm-up=-1"], ["--warm-up=5", "--requests=100"]):
            self.assertRaises(BenchError, settle_options, parser().parse_args(words))

    def test_keys(self) -> None:
        """A store too small for the keys of all rows is refused."""
        for keys in ("100", "20001"):
            options = parser().parse_args(["--keys", keys])
            self.assertRaises(BenchError, settle_options, options)

    def test_told_before(self) -> None:
        """What cannot be done is said before anything is measured, and zero is not taken for the default."""
        for word in ("--rounds=0", "--seconds=0", "--kills=0", "--keys=0", f"--json={self.mktemp()}/figures"):
            self.assertRaises(BenchError, settle_options, parser().parse_args([word]))

    def test_idle_watches(self) -> None:
        """Watches that only wait are spread evenly over the streams, so they come by the thousand."""
        for count in ("-1000", "1500"):
            options = parser().parse_args(["--idle-watches", count])
            self.assertRaises(BenchError, settle_options, options)

    def test_mistake(self) -> None:
        """A mistake ends with status 1."""
        errors = io.StringIO()
        self.patch(sys, "stderr", errors)
        self.assertEqual(1, main(["--rows", "nothing"]))
        self.assertEqual(1, errors.getvalue().count("\n"))


class ProcessesTests(SynchronousTestCase):
    """What a process cost is known, and none is left behind."""

    def test_stat(self) -> None:
        """User and system time are the fields after eleven others, whatever the program is called."""
        ticks = os.sysconf("SC_CLK_TCK")
        text = f"7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 {2 * ticks} {ticks} 0 0 20\n"
        self.assertEqual(3.0, parse_stat(text))

    def test_killed(self) -> None:
        """Leaving the context kills what still runs, also after an error."""

        def leave() -> None:
            with Children() as children:
                started.append(children.spawn(["sleep", "1000"]))
                raise BenchError("stop")

        started: list[object] = []
        self.assertRaises(BenchError, leave)
        [process] = started
        self.assertEqual(-9, getattr(process, "returncode", None))

    def test_finish(self) -> None:
        """Each process's words come back in the order they were started, whoever ends first."""
        with Children() as children:
            processes = [children.spawn(["sh", "-c", f"read x; echo {n}"], stdin=-1) for n in (1, 2)]
            for process in reversed(processes):
                assert process.stdin is not None, "a pipe was asked for"
                process.stdin.close()
            self.assertEqual(["1\n", "2\n"], [end.text for end in children.finish(processes)])

    def test_server_lost(self) -> None:
        """A server that ends in the middle is named; nobody waits for its answers."""
        with Children() as children:
            children.spawn(["true"])
            load = children.spawn(["sleep", "1000"])
            error = self.assertRaises(BenchError, children.finish, [load])
        self.assertEqual("true exited during the benchmark.", str(error))

    def test_failed_before(self) -> None:
        """One whose end was seen before is no reason to stop: a server that could not start is left out."""
        with Children() as children:
            children.spawn(["true"]).wait()
            [end] = children.finish([children.spawn(["echo", "1"])])
        self.assertEqual("1\n", end.text)

    def test_cannot_start(self) -> None:
        """A program that is not there is named."""
        with Children() as children:
            error = self.assertRaises(BenchError, children.spawn, ["/no/such/program"])
        self.assertIn("/no/such/program", str(error))


class MachineTests(SynchronousTestCase):
    """Figures come with the machine they were taken on."""

    def test_cpu_model(self) -> None:
        """The first processor stands for all."""
        self.assertEqual("A  B @ 2", cpu_model("processor\t: 0\nmodel name\t: A  B @ 2\nmodel name\t: C\n"))

    def test_filesystem(self) -> None:
        """The deepest mount that holds the directory; a later one covers an earlier one."""
        mounts = "a / ext4 rw 0 0\nb /tmp tmpfs rw 0 0\nc /tmp xfs rw 0 0\n"
        self.assertEqual("xfs", filesystem(mounts, Path("/tmp/x")))
        self.assertEqual("ext4", filesystem(mounts, Path("/tmpx")))
