"""Validation and comparison of peer URLs."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.urls import PEER_URLS_CHARACTERS_MAX, are_equivalent_urls, parse_peer_urls
from twistedetcd.config import parse
from twistedetcd.errors import ConfigError, MemberBadURLsError, RequestTooLargeError
from twistedetcd.member_data.initial_cluster import compute_bootstrap_join_info
from twistedetcd.peers.rafthttp.headers import PEER_URLS_HEADER, AdvertisedMemberInfo


class PeerURLTests(SynchronousTestCase):
    def test_peer_urls_are_trimmed_and_sorted(self) -> None:
        given = [" http://b:2380", "https://[::1]:1 ", "http://a:2380"]
        self.assertEqual(("http://a:2380", "http://b:2380", "https://[::1]:1"), parse_peer_urls(given))

    def test_empty_list_or_malformed_peer_url_is_rejected(self) -> None:
        for given in (
            [],
            [""],
            ["http://a"],
            ["http://a:1/b"],
            ["ftp://a:1"],
            ["http://a:1", "a:1"],
            ["http://[:1"],
        ):
            self.assertRaises(MemberBadURLsError, parse_peer_urls, given)

    def test_peer_urls_beyond_the_size_limit_are_rejected_before_they_are_parsed(self) -> None:
        url = "http://a:1".ljust(PEER_URLS_CHARACTERS_MAX // 2)
        self.assertEqual(("http://a:1",) * 2, parse_peer_urls([url, url]))
        for given in ([url, url, "x"], [""] * (PEER_URLS_CHARACTERS_MAX + 1)):
            self.assertRaises(RequestTooLargeError, parse_peer_urls, given)

    def test_urls_that_go_cannot_parse_are_rejected(self) -> None:
        for host in (
            "a ",
            "${IP}",
            "a\tb",
            "a|b",
            "a%41",
            "a%",
            "::1",
            "[::1%eth0]",
            "[v1.a]",
            "a,b",
            "u^@a",
        ):
            self.assertRaises(MemberBadURLsError, parse_peer_urls, ["http://a:1", f"http://{host}:1"])
        for url in ("unix://a b", "unix://a:b", "unix:///a%zz"):
            self.assertRaises(MemberBadURLsError, parse_peer_urls, [url])

    def test_unusual_urls_that_go_parses_are_accepted(self) -> None:
        for url in ("http://a_b:1", "http://[fe80::1%25eth0]:1", "http://ü:1", "unix://a:1", "unixs:///a b"):
            self.assertEqual((url,), parse_peer_urls([url]))

    def test_new_cluster_rejects_invalid_url(self) -> None:
        url = "http://127.0.0.1:2380"
        flags = [
            f"--initial-advertise-peer-urls={url}",
            f"--initial-cluster=default={url},b=http://${{IP}}:1",
        ]
        error = self.assertRaises(ConfigError, compute_bootstrap_join_info, parse(flags, {}, open))
        self.assertIn("of member b is invalid", str(error))

    def test_invalid_url_is_not_advertised_to_etcd(self) -> None:
        headers = AdvertisedMemberInfo("3.6.0", ["http://a :1", "http://b:1"]).headers(1, 2)
        self.assertEqual("http://b:1", headers[PEER_URLS_HEADER])


class URLComparisonTests(SynchronousTestCase):
    """URLs are compared after normalization, without DNS resolution."""

    def test_url_comparison_ignores_order_case_and_ipv6_spelling(self) -> None:
        for left, right in (
            (["http://[::1]:2380"], ["http://[0:0:0:0:0:0:0:1]:2380"]),
            (["http://[2001:DB8::1]:1"], ["http://[2001:db8:0::1]:1"]),
            (["http://a:1", "http://b:1"], ["http://b:1", "http://A:1"]),
            (["http://a.b.:1"], ["http://a.b:1"]),
            (["http://no-such-host.invalid:2380"], ["http://no-such-host.invalid:2380"]),
            (["unix://a"], ["unix://a"]),
            (["garbage", "http://[:1"], ["http://[:1", "garbage"]),
        ):
            self.assertTrue(are_equivalent_urls(left, right), (left, right))

    def test_urls_differ_by_scheme_host_port_or_count(self) -> None:
        for left, right in (
            (["http://a:1"], ["https://a:1"]),
            (["http://a:1"], ["http://a:2"]),
            (["http://a:1"], ["http://b:1"]),
            (["http://a:1"], ["http://a:1", "http://a:1"]),
            (["http://localhost:1"], ["http://127.0.0.1:1"]),
            (["unix://a"], ["unix://A"]),
        ):
            self.assertFalse(are_equivalent_urls(left, right), (left, right))
