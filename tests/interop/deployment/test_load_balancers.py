"""Our client and etcdctl behind nginx, HAProxy and Traefik, with the settings in docs/examples."""

import asyncio
import logging
import re
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clusters import Members
from tests.interop.containers import require
from tests.interop.procedures import DOCS
from tests.interop.requests import KV
from tests.interop.servers import ENVIRONMENT, Server, free_ports, reference_tool, run, wait_until
from tests.interop.watch_scripts import Stream
from tests.tiers import if_long
from twistedetcd import aio
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest, WatchCreateRequest, WatchRequest

ARGUMENTS = {
    "nginx": ["-e", "stderr", "-p", ".", "-c", "nginx.conf"],
    "haproxy": ["-db", "-n", "1000", "-f", "haproxy.cfg"],
    "traefik": ["--configfile=traefik.toml"],
}
# One process, so that killing it leaves no worker behind, and no files outside its directory.
NGINX_CONF = """
daemon off; master_process off; pid nginx.pid;
events { worker_connections 1000; }
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    include etcd.conf;
}
"""
EXAMPLE_BY_FILE_NAME = {
    "etcd.conf": "nginx-etcd.conf",
    "haproxy.cfg": "haproxy.cfg",
    "traefik.toml": "traefik.toml",
    "routes.toml": "routes.toml",
}
TRAEFIK_OFFLINE = "[global]\ncheckNewVersion = false\nsendAnonymousUsage = false\n"
TRAEFIK_HTTP_ROUTES = """
http.routers.etcd = {rule = "PathPrefix(`/`)", service = "etcd"}
http.services.etcd.loadBalancer.servers = [{url = "h2c://%s"}]
"""
DEFAULT_PROXY_TIMEOUT_SECONDS = 60
HANG_SECONDS = 180


def documented_files(ports_by_host: dict[str, int]) -> dict[str, str]:
    """Return the example configuration files by name, with each address replaced by a local port."""

    def local_address(match: re.Match[str]) -> str:
        return f"127.0.0.1:{ports_by_host[match[1]]}"

    return {
        name: re.sub(r"([\w.]+):2379", local_address, (DOCS / "examples" / example).read_text())
        for name, example in EXAMPLE_BY_FILE_NAME.items()
    }


def wait_until_serving(proxy: Server) -> None:
    """Wait until reads succeed for two rounds of the three members."""

    def is_serving() -> bool:
        try:
            for _ in range(6):
                proxy.call(f"{KV}Range", RangeRequest(key=b"a"))
        except grpc.RpcError:
            proxy.disconnect()  # Traefik never routes a connection that it accepted while starting.
            return False
        return True

    wait_until(is_serving, "the proxy", proxy.log, poll_seconds=0.2)


class LoadBalancerCase(SynchronousTestCase):
    uses_haproxy_http_mode = False
    member_flags: tuple[str, ...] = ()

    def setUp(self) -> None:
        self.members = Members(self.mktemp(), flags=self.member_flags)
        self.addCleanup(self.members.clean_up)
        self.members.start()

    def start_proxy(self, program: str, traefik_routes: str = "") -> Server:
        require(program)
        [port] = free_ports(1)
        members = {f"10.0.0.{number}": self.members[f"m{number}"].port for number in (1, 2, 3)}
        files = documented_files({"10.0.0.9": port, **members})
        if traefik_routes:
            files["routes.toml"] = traefik_routes % self.members["m1"].endpoint
        if self.uses_haproxy_http_mode:
            settings = files["haproxy.cfg"].replace("mode tcp", "mode http")
            files["haproxy.cfg"] = re.sub(r":\d+", r"\g<0> proto h2", settings)
        files["nginx.conf"] = NGINX_CONF
        files["traefik.toml"] += TRAEFIK_OFFLINE
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        for name, text in files.items():
            (home / name).write_text(text)
        proxy = Server(home, [program, *ARGUMENTS[program]], port, use_exec=True)
        # nginx would read a list of inherited sockets from NGINX, and Traefik would obey http_proxy.
        proxy.environment = {"PATH": ENVIRONMENT["PATH"]}
        self.addCleanup(proxy.clean_up)
        proxy.run()
        wait_until_serving(proxy)
        return proxy


@if_long
class SilentStreamTests(LoadBalancerCase):
    def test_silent_watch_outlasts_the_default_timeouts(self) -> None:
        watches = {program: Stream(self.start_proxy(program)) for program in ARGUMENTS}
        for watch in watches.values():
            self.addCleanup(watch.close)
            watch.send(WatchRequest(create_request=WatchCreateRequest(key=b"a")))
            self.assertTrue(watch.next().created)
        time.sleep(DEFAULT_PROXY_TIMEOUT_SECONDS + 5)
        self.members["m1"].call(f"{KV}Put", PutRequest(key=b"a"))
        for program, watch in watches.items():
            self.assertEqual(1, len(watch.next().events), program)


@if_long
class TraefikHTTPRouterTests(LoadBalancerCase):
    """What works through any proxy, even one that sends all clients over one connection."""

    program = "traefik"
    traefik_routes = TRAEFIK_HTTP_ROUTES

    def setUp(self) -> None:
        super().setUp()
        self.proxy = self.start_proxy(self.program, self.traefik_routes)

    def test_concurrent_writes_are_each_applied_once_without_a_warning(self) -> None:
        """They exceed each proxy's streams, and nginx's requests, per connection."""
        writers, rounds = 300, 15

        async def main() -> None:
            async with aio.connect(self.proxy.endpoint, call_seconds=60) as client:

                async def write() -> None:
                    for _ in range(rounds):
                        await client.put("a", "")

                await asyncio.gather(*(write() for _ in range(writers)))

        with self.assertNoLogs("twistedetcd", logging.WARNING):
            asyncio.run(main())
        [record] = self.members["m1"].call(f"{KV}Range", RangeRequest(key=b"a")).kvs
        self.assertEqual(writers * rounds, record.version)

    def test_client_writes_and_reads_large_values_at_once(self) -> None:
        values = {f"large/{number}": bytes([number]) * 1_500_000 for number in range(10)}

        async def main() -> dict[str, bytes]:
            async with aio.connect(self.proxy.endpoint, call_seconds=60) as client:
                await asyncio.gather(*(client.put(key, value) for key, value in values.items()))
                return {one.key.decode(): one.value for one in (await client.range("large/", "large0")).kvs}

        self.assertTrue(values == asyncio.run(main()))

    def test_etcdctl_makes_unary_and_streaming_calls(self) -> None:
        etcdctl = reference_tool("etcdctl"), f"--endpoints={self.proxy.endpoint}", "--command-timeout=60s"
        value = "x" * 1_500_000
        subprocess.run(
            [*etcdctl, "put", "a"], input=value.encode(), env=ENVIRONMENT, capture_output=True, check=True
        )
        self.assertTrue(value == run(*etcdctl, "get", "a", "--print-value-only").strip())
        lease = run(*etcdctl, "lease", "grant", "600").split()[1]
        self.assertIn("TTL(600)", run(*etcdctl, "lease", "keep-alive", "--once", lease))
        self.assertIn("held", run(*etcdctl, "lock", "lock", "echo", "held"))

        home = Path(self.mktemp()).absolute()
        home.mkdir()
        run(*etcdctl, "snapshot", "save", str(home / "snapshot"))
        self.assertGreater((home / "snapshot").stat().st_size, len(value))
        watch = Server(home, [*etcdctl, "watch", "--rev=1", "b"], port=0, use_exec=True)
        self.addCleanup(watch.clean_up)
        watch.run()
        run(*etcdctl, "put", "b", "new")
        wait_until(lambda: "PUT\nb\nnew\n" in watch.log.read_text(), "the event", watch.log)


class NginxTests(TraefikHTTPRouterTests):
    """With the documented settings, failover works too."""

    program = "nginx"
    traefik_routes = ""

    def test_client_keeps_300_watches_and_a_lock_while_a_member_dies(self) -> None:
        async def main() -> None:
            async with aio.connect(self.proxy.endpoint) as client:
                revision = await client.put("a", "before")
                watches = [client.watch("a", revision=revision) for _ in range(300)]
                async with client.lock("lock", ttl_seconds=15) as held:
                    for watch in watches:
                        self.assertEqual(b"before", (await anext(watch)).kv.value)
                    self.members.kill(max(self.members.live, key=self.count_watches))
                    await asyncio.sleep(held.lease.ttl_seconds)
                    await asyncio.to_thread(wait_until_serving, self.proxy)
                    await client.put("a", "after")
                    for watch in watches:
                        self.assertEqual(b"after", (await anext(watch)).kv.value)
                    self.assertFalse(held.lease.is_over)

        asyncio.run(asyncio.wait_for(main(), HANG_SECONDS))

    def count_watches(self, member: str) -> float:
        with closing(HTTPConnection(self.members[member].endpoint)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return float(metrics.partition("\netcd_debugging_mvcc_watcher_total ")[2].split()[0])


class HAProxyTests(NginxTests):
    program = "haproxy"


@if_long
class LargeBurstTests(LoadBalancerCase):
    # It lengthens the request timeout, so that a write times out if it is lost, but not on a busy machine.
    member_flags = ("--election-timeout=5000",)

    def test_large_requests_and_large_responses_share_a_connection_to_haproxy(self) -> None:
        self.write_and_read_at_once(self.start_proxy("haproxy").endpoint)

    def test_follower_loses_none_of_the_writes(self) -> None:
        follower = min(set(self.members.live) - {self.members.leader()})
        self.write_and_read_at_once(self.members[follower].endpoint)

    def write_and_read_at_once(self, endpoint: str) -> None:
        value = bytes(1_500_000)

        async def main() -> None:
            async with aio.connect(endpoint, call_seconds=30) as client:

                async def write_and_read() -> None:
                    for _ in range(3):
                        await client.put("a", value)
                        self.assertTrue(value == (await client.range("a", "b")).kvs[0].value)

                await asyncio.gather(*(write_and_read() for _ in range(50)))

        asyncio.run(main())


class HAProxyHTTPModeTests(NginxTests):
    """This mode allows only 100 streams on a connection."""

    program = "haproxy"
    uses_haproxy_http_mode = True


class TraefikTests(NginxTests):
    program = "traefik"
