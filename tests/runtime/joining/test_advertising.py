"""The peer URL of a member that listens on all interfaces and has no advertised address configured."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.config import Config, parse
from twistedetcd.files.directories import make_directory
from twistedetcd.member_data.initial_cluster import compute_bootstrap_join_info
from twistedetcd.runtime.joining.advertising import (
    default_route_interface,
    needs_advertise_address,
    with_advertise_address,
)
from twistedetcd.runtime.joining.static import first_start_needs_network
from twistedetcd.testing.simulated_files import SimulatedFiles

ROUTE_TABLE_HEADER = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT"
LAN = "eth1\t0008090A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0"
LISTEN_ON_ALL = "--listen-peer-urls=http://0.0.0.0:2380"


def config(*flags: str) -> Config:
    return parse(["--name=m0", *flags], {}, lambda path: b"")


def route(interface: str, metric: int, flags: str = "0003", mask: str = "00000000") -> str:
    return f"{interface}\t00000000\t0108090A\t{flags}\t0\t0\t{metric}\t{mask}\t0\t0\t0"


class AdvertisingTests(SynchronousTestCase):
    """The machine's address is 10.9.8.7."""

    def advertised(self, *flags: str) -> tuple[str, ...]:
        changed = with_advertise_address(config(*flags), lambda: "10.9.8.7")
        if not changed.discovery_srv:
            self.assertEqual(
                changed.initial_advertise_peer_urls,
                compute_bootstrap_join_info(changed).local_member.peer_urls,
            )
        return changed.initial_advertise_peer_urls

    def test_wildcard_listener_advertises_the_host_address_with_its_port_and_scheme(self) -> None:
        for listening, url in (
            ("http://0.0.0.0:2380", "http://10.9.8.7:2380"),
            ("http://0.0.0.0:7777", "http://10.9.8.7:7777"),
            ("http://127.0.0.1:2390,http://0.0.0.0:2380", "http://10.9.8.7:2380"),
        ):
            self.assertEqual((url,), self.advertised(f"--listen-peer-urls={listening}"))
        tls = ("--listen-peer-urls=https://0.0.0.0:2380", "--peer-auto-tls")
        self.assertEqual(("https://10.9.8.7:2380",), self.advertised(*tls))
        self.assertEqual(("http://10.9.8.7:2380",), self.advertised(LISTEN_ON_ALL, "--discovery-srv=etcd"))

    def test_seeds_that_identify_a_backup_do_not_depend_on_the_host_address(self) -> None:
        restarted = config(LISTEN_ON_ALL)
        new = with_advertise_address(restarted, lambda: "10.9.8.7")
        self.assertEqual(restarted.configured_seed_urls, new.configured_seed_urls)

    def test_host_address_is_not_advertised_if_a_url_or_specific_listener_is_set(self) -> None:
        default = "http://localhost:2380"
        others = "m1=http://10.9.8.8:2380"
        for flags, url in (
            ((LISTEN_ON_ALL, "--initial-advertise-peer-urls=http://m0:2380"), "http://m0:2380"),
            ((LISTEN_ON_ALL, f"--initial-cluster=m0=http://m0:2380,{others}"), "http://m0:2380"),
            ((LISTEN_ON_ALL, f"--initial-cluster=m0={default},{others}"), default),
            (("--listen-peer-urls=http://[::]:2380",), default),
            (("--listen-peer-urls=http://10.9.8.7:2380",), default),
        ):
            self.assertEqual((url,), self.advertised(*flags), flags)

    def test_missing_default_route_is_logged_and_leaves_the_config_unchanged(self) -> None:

        def no_default_route() -> str:
            raise OSError("could not find default route")

        with captured_logs() as events:
            self.assertEqual(
                config(LISTEN_ON_ALL), with_advertise_address(config(LISTEN_ON_ALL), no_default_route)
            )
        self.assertEqual(["failed to detect default host"], [event["etcd_message"] for event in events])

    def test_host_address_is_detected_only_on_the_first_start(self) -> None:
        files = SimulatedFiles(Random(1))
        self.assertTrue(needs_advertise_address(config(LISTEN_ON_ALL)))
        self.assertTrue(first_start_needs_network(config(LISTEN_ON_ALL), files))
        self.assertFalse(first_start_needs_network(config(), files))
        make_directory(files, "m0.etcd/member/wal")
        files.open("m0.etcd/member/wal/0000000000000000-0000000000000000.wal", create=True).close()
        self.assertFalse(first_start_needs_network(config(LISTEN_ON_ALL), files))


class RouteTests(SynchronousTestCase):
    """Parsing Linux's routing table."""

    def test_default_interface_is_the_default_route_with_the_lowest_metric(self) -> None:
        for rows, interface in (
            ([route("eth0", 0), LAN], "eth0"),
            ([LAN, route("wlan0", 600), route("eth0", 100)], "eth0"),
            ([route("eth0", 100, flags="0002"), route("wlan0", 600)], "wlan0"),
            ([route("tun0", 0, mask="00000080"), route("eth0", 100)], "eth0"),
        ):
            self.assertEqual(interface, default_route_interface([ROUTE_TABLE_HEADER, *rows]))

    def test_default_interface_raises_without_a_default_route(self) -> None:
        for rows in ([], [LAN]):
            self.assertRaises(OSError, default_route_interface, [ROUTE_TABLE_HEADER, *rows])
