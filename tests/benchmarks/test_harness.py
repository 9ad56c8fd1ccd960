"""The benchmark harness: server programs, child processes and the machine's description."""

import os
import shutil
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.client import messages
from benchmarks.client.codec import ResponseParser
from benchmarks.client.watchers import MARKER, EventCounter
from benchmarks.harness.certificate import Certificate, make_certificate
from benchmarks.harness.machine import cpu_model, filesystem
from benchmarks.harness.processes import BenchError, ChildProcesses, parse_stat
from benchmarks.harness.programs import (
    MemberConfig,
    checkout_program,
    find_etcds,
    flags,
    member_configs,
    our_command,
    our_program,
    takes_flags,
)
from benchmarks.harness.servers import log_tail, start
from tests.tiers import extended, if_long
from twistedetcd.protocols.http2.framing import DATA, frame


@if_long
class LogTailTests(SynchronousTestCase):
    def test_fatal_error_is_quoted_rather_than_the_shutdown_that_follows_it(self) -> None:
        log = Path(self.mktemp())
        log.write_text('{"level":"fatal","msg":"cannot listen"}\n{"level":"info","msg":"closed"}\n')
        self.assertIn("cannot listen", log_tail(log))
        log.write_text("first\nlast\n")
        self.assertEqual("; its log ends with: last", log_tail(log))


@if_long
class WatchTests(SynchronousTestCase):
    """The watch benchmarks."""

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


@if_long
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

    @extended
    def test_member_with_a_certificate_serves_puts_over_tls(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        with ChildProcesses() as children:
            server = start(children, our_program(""), directory, make_certificate(directory))
            server.client.call(b"/etcdserverpb.KV/Put", messages.put(b"a"))
            self.assertEqual(2, server.revision())
            self.assertTrue(server.url("/").startswith("https://"))
            server.client.close()


@if_long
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


@if_long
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

    def test_missing_program_is_named_in_the_error(self) -> None:
        with ChildProcesses() as children:
            error = self.assertRaises(BenchError, children.spawn, ["/no/such/program"])
        self.assertIn("/no/such/program", str(error))


@if_long
class MachineTests(SynchronousTestCase):
    """The description of the benchmark host."""

    def test_cpu_model_is_that_of_the_first_processor(self) -> None:
        self.assertEqual("A  B @ 2", cpu_model("processor\t: 0\nmodel name\t: A  B @ 2\nmodel name\t: C\n"))

    def test_filesystem_is_that_of_the_deepest_and_latest_mount(self) -> None:
        mounts = "a / ext4 rw 0 0\nb /tmp tmpfs rw 0 0\nc /tmp xfs rw 0 0\n"
        self.assertEqual("xfs", filesystem(mounts, Path("/tmp/x")))
        self.assertEqual("ext4", filesystem(mounts, Path("/tmpx")))
