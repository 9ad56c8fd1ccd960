"""Validating the initial cluster, both to bootstrap a cluster and to join one."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.members import Member
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, MemberError
from twistedetcd.member_data.initial_cluster import (
    check_not_bootstrapped,
    check_same_cluster,
    compute_bootstrap_join_info,
    join,
)


def config(*arguments: str, cluster: str = "", url: str = "http://a:1") -> Config:
    """Return the configuration of member ``m1`` at ``http://a:1``."""
    flags = ["--name=m1", f"--initial-cluster={cluster}", f"--initial-advertise-peer-urls={url}"]
    return parse([*flags, *arguments], {}, lambda path: b"")


class BootstrapTests(SynchronousTestCase):
    def test_default_member_and_cluster_ids_match_etcd(self) -> None:
        join_info = compute_bootstrap_join_info(parse([], {}, lambda path: b""))
        expected = Member(0x8E9E05C52164694D, ("http://localhost:2380",), name="default")
        self.assertEqual((expected, (expected,), 0xCDF818194E3A8C32), join_info)

    def test_all_initial_members_derive_the_same_ids_as_etcd(self) -> None:
        """The cluster is that of etcd's Procfile."""
        urls = {f"m{n}": f"http://127.0.0.1:{n}2380" for n in (1, 2, 3)}
        cluster = ",".join(f"{name}={url}" for name, url in urls.items())
        join_infos = {
            name: compute_bootstrap_join_info(
                config(
                    "--initial-cluster-token=etcd-cluster-1",
                    f"--name={name}",
                    cluster=cluster,
                    url=urls[name],
                )
            )
            for name in urls
        }
        ids = [0x8211F1D0F64F3269, 0x91BC3C398FB3C146, 0xFD422379FDA50E48]
        for name, (ourselves, members, cluster_id) in join_infos.items():
            self.assertEqual(ids, [member.id for member in members])
            self.assertEqual({*urls}, {member.name for member in members})
            self.assertEqual((name, (urls[name],)), (ourselves.name, ourselves.peer_urls))
            self.assertIn(ourselves, members)
            self.assertEqual(0xEF37AD9DC622A7C4, cluster_id)

    def test_peer_urls_match_regardless_of_order_and_ipv6_spelling(self) -> None:
        cluster = "m1=http://b:1,m1=http://[::1]:1"
        ourselves = compute_bootstrap_join_info(
            config(cluster=cluster, url="http://b:1,http://[0:0::1]:1")
        ).local_member
        self.assertEqual(("http://[::1]:1", "http://b:1"), ourselves.peer_urls)

    def test_inconsistent_initial_cluster_is_refused_with_etcds_message(self) -> None:
        for cluster, url, reason in (
            (
                "m2=http://a:1",
                "http://a:1",
                'couldn\'t find local name "m1" in the initial cluster configuration',
            ),
            (
                "m2=http://a:1,m1=http://a:1",
                "http://a:1",
                "initial cluster m1=http://a:1,m2=http://a:1 has duplicate url",
            ),
            (
                "m1=http://a:1,m1=http://a:1",
                "http://a:1",
                "initial cluster m1=http://a:1,m1=http://a:1 has duplicate url",
            ),
            (
                "m1=http://b:1,m1=http://a:1",
                "http://a:1",
                "--initial-cluster has m1=http://b:1 but missing from --initial-advertise-peer-urls=http://a:1",
            ),
            (
                "m1=http://a:1",
                "http://a:1,http://b:1",
                "--initial-advertise-peer-urls has http://b:1 but missing from --initial-cluster=m1=http://a:1",
            ),
            (
                "m1=http://localhost:1",
                "http://127.0.0.1:1",
                "--initial-cluster has m1=http://localhost:1 but missing from "
                "--initial-advertise-peer-urls=http://127.0.0.1:1",
            ),
        ):
            error = self.assertRaises(
                ConfigError, compute_bootstrap_join_info, config(cluster=cluster, url=url)
            )
            self.assertEqual(reason, str(error))

    def test_member_that_has_served_cannot_bootstrap_again(self) -> None:
        join_info = compute_bootstrap_join_info(config(cluster="m1=http://a:1,m2=http://b:1"))
        check_not_bootstrapped(join_info, [])
        check_not_bootstrapped(join_info, join_info.members)
        other = [
            member._replace(client_urls=("http://b:2",))
            for member in join_info.members
            if member.name != "m1"
        ]
        check_not_bootstrapped(join_info, other)
        served = join_info.local_member._replace(client_urls=("http://a:2",))
        error = self.assertRaises(MemberError, check_not_bootstrapped, join_info, [*other, served])
        self.assertIn(f"member {served.id:x} has already been bootstrapped", str(error))

    def test_cluster_id_mismatch_with_running_peers_is_an_error(self) -> None:
        join_info = compute_bootstrap_join_info(config(cluster="m1=http://a:1,m2=http://b:1"))
        check_same_cluster(join_info, join_info.members, join_info.cluster_id)
        error = self.assertRaises(MemberError, check_same_cluster, join_info, join_info.members, 0xABC)
        self.assertEqual(
            "cluster ID mismatch: --initial-cluster and --initial-cluster-token define cluster "
            f"{join_info.cluster_id:x}, but {' '.join(one.peer_urls[0] for one in join_info.members)} "
            "belong to cluster abc; use the same values on all initial members",
            str(error),
        )


class JoinTests(SynchronousTestCase):
    peer = Member(7, ("http://[::1]:1",), name="one", client_urls=("http://c:1",))
    ours = Member(5, ("http://a:1", "http://b:1"), is_learner=True)

    def test_joining_member_adopts_its_id_and_learner_status_from_the_cluster(self) -> None:
        flags = config(cluster="m1=http://b:1,m1=http://a:1,x=http://[0::1]:1")
        join_info = join(flags, [self.peer, self.ours], 9)
        expected = self.ours._replace(name="m1")
        self.assertEqual((expected, (expected, self.peer), 9), join_info)

    def test_member_that_lost_its_data_cannot_rejoin_under_its_old_id(self) -> None:
        """It may have voted under that ID."""
        served = self.ours._replace(name="m1", client_urls=("http://a:2",))
        flags = config(cluster="m1=http://a:1,m1=http://b:1,x=http://[::1]:1")
        error = self.assertRaises(MemberError, join, flags, [self.peer, served], 9)
        self.assertRegex(str(error), "member 5 has already been bootstrapped: .* data is lost, remove it")

    def test_joiner_with_the_name_of_another_member_is_first_told_to_correct_its_name(self) -> None:
        flags = config(cluster="m1=http://[::1]:1,m2=http://a:1,m2=http://b:1")
        error = self.assertRaises(MemberError, join, flags, [self.peer._replace(name="m1"), self.ours], 9)
        first_advice, _, _ = str(error).partition("remove")
        self.assertIn("if m1 (http://[::1]:1) is another member, correct --name", first_advice)

    def test_initial_cluster_may_omit_members_that_have_not_started(self) -> None:
        late = Member(3, ("http://d:1",))
        flags = config(cluster="m1=http://a:1,m1=http://b:1,x=http://[::1]:1")
        self.assertEqual([3, 5, 7], [one.id for one in join(flags, [self.peer, self.ours, late], 9).members])
        members = [self.peer, self.ours, late._replace(name="d")]
        error = self.assertRaises(MemberError, join, flags, members, 9)
        self.assertIn("--initial-cluster names 2, the cluster has 3", str(error))

    def test_join_matches_by_initial_cluster_urls_not_advertised_urls(self) -> None:
        flags = config(cluster="m1=http://a:1,m1=http://b:1,x=http://[::1]:1", url="http://z:1")
        self.assertEqual(5, join(flags, [self.peer, self.ours], 9).local_member.id)

    def test_join_is_refused_unless_initial_cluster_matches_the_member_list(self) -> None:
        members = [self.peer, self.ours]
        for cluster, reason in {
            "m1=http://a:1": "member count is unequal: --initial-cluster names 1, the cluster has 2",
            "m1=http://a:1,x=http://[::1]:1": (
                "PeerURLs: no match found for existing member (5, [http://a:1 http://b:1])"
            ),
            "m1=http://a:1,m1=http://b:1,x=http://[::2]:1": (
                "PeerURLs: no match found for existing member (7, [http://[::1]:1])"
            ),
        }.items():
            error = self.assertRaises(MemberError, join, config(cluster=cluster), members, 9)
            self.assertEqual(f"error validating peerURLs: {reason}", str(error))
        twice = [self.peer, self.peer._replace(id=8)]
        flags = config(cluster="m1=http://a:1,x=http://[::1]:1")
        error = self.assertRaises(MemberError, join, flags, twice, 9)
        self.assertEqual(
            "error validating peerURLs: no member of the cluster is m1; check --name and --initial-cluster",
            str(error),
        )
        self.assertRaises(ConfigError, join, config(cluster="x=http://[::1]:1"), members, 9)
        self.assertRaises(ConfigError, join, config(cluster="m1=http://a:1,x=http://a:1"), members, 9)
