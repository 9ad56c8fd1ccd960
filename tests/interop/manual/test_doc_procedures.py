"""The manual's shell procedures work as written."""

import re
import subprocess
import sys

from tests.interop.manual.shell import ShellCase, quiet, save
from tests.interop.procedures import DOCS, OMITTED, section, steps_of
from tests.manual import programs
from tests.tiers import if_long

START_SMALL_MEMBER = [
    (
        "twistedetcd --quota-backend-bytes=4000000 --listen-peer-urls=http://127.0.0.1:2380"
        " --initial-advertise-peer-urls=http://127.0.0.1:2380 --listen-client-urls=http://127.0.0.1:2379"
        " --advertise-client-urls=http://127.0.0.1:2379 > member.log 2>&1 &",
        "",
    ),
    ("export ETCDCTL_ENDPOINTS=127.0.0.1:2379", ""),
    ("until etcdctl endpoint health; do sleep 0.2; done", OMITTED),
]
FILL_WITH_SCATTERED_KEYS = """
import contextlib, sys
from twistedetcd import errors, sync
with sync.connect(sys.argv[1]) as client, contextlib.suppress(errors.NoSpaceError):
    for number in range(10_000):
        client.put(f"/needed/{number}" if number % 3 else f"/obsolete/{number}", bytes(1000))
"""
"""Every page of the store then holds keys that are needed, so a compaction frees none."""
MEMBER_WITH_PASSWORD = """
ETCD_DATA_DIR=$home/data
ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379
ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379
ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380
ETCD_ROOT_PASSWORD_FILE=$home/root-password
"""
RESTART_FUNCTION = """restart() {
    [ -z "$member" ] || { kill $member; wait $member; }
    : > member.log
    (set -a; . $home/settings; exec twistedetcd) >> member.log 2>&1 &
    member=$!
    until grep -q 'ready to serve client requests' member.log; do kill -0 $member || return; sleep 0.2; done
}"""
"""Stands in for ``systemctl restart etcd``, with ``settings`` as the environment file."""


def readme_commands(start: str) -> list[str]:
    """Return the README's commands that start with a text."""
    return [command for command, _ in steps_of("../README.md") if command.startswith(start)]


class ProcedureTests(ShellCase):
    """Each test runs the commands of its pages in one shell."""

    @if_long
    def test_tutorial_cluster_survives_its_four_emergencies(self) -> None:
        self.check(
            [*steps_of("tutorial.md", "Run a cluster"), *steps_of("tutorial.md", "Practice four emergencies")]
        )

    def test_recommended_setup_renews_the_certificates_of_a_running_member(self) -> None:
        def local_commands(page: str, heading: str) -> list[str]:
            return [
                command.replace("10.0.0.", "127.0.0.").replace("/etc/etcd", "etc").replace("-o etcd", "")
                for command, _ in steps_of(page, heading)
            ]

        setup = local_commands("auto-cluster.md", "Setting up")
        create = [one.replace("-days 365 ", "-days 1 ") for one in setup if re.match(r"\$?new|sign|for", one)]
        *renew, check = local_commands("tls.md", "Renewing the certificates")
        member = (
            "twistedetcd --listen-client-urls=https://127.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380"
            " --advertise-client-urls=https://127.0.0.1:2379"
            " --cert-file=etc/m1.pem --key-file=m1.key --trusted-ca-file=ca.pem 2> m1.log &"
        )
        put = "etcdctl --endpoints=127.0.0.1:2379 --cacert=ca.pem --cert=root.pem --key=root.key put a b"
        lasts_a_year = f"{check} -checkend {364 * 24 * 3600} | grep 'will not expire'"
        self.check(
            [
                *quiet(*create, "mkdir etc", "cp m1.pem etc"),
                (member, ""),
                *quiet(f"until {put}; do sleep 0.2; done", f"! {lasts_a_year}", *renew, lasts_a_year, put),
            ]
        )

    def test_temporary_certificate_replaces_a_lost_root_password(self) -> None:
        def localize(text: str) -> str:
            text = text.replace("/etc/etcd", "$home/etc").replace("/opt/twistedetcd/bin/", "")
            return text.replace("chown etcd", "chown $UID").replace("systemctl restart etcd", "restart")

        heading = "The root password is lost"
        restriction = "ETCD_CLIENT_CERT_ALLOWED_HOSTNAME=app.test\n"  # would reject the certificate
        *create, restart, passwd = (localize(command) for command, _ in steps_of("emergencies.md", heading))
        [added] = re.findall(r"(?s)```ini\n(.*?) *```", section(DOCS / "emergencies.md", heading))
        ctl = "twistedetcdctl --endpoints=127.0.0.1:2379"
        self.check(
            [
                *quiet("home=$PWD", RESTART_FUNCTION, "echo lost > root-password"),
                save("$home/settings", MEMBER_WITH_PASSWORD),
                *quiet(restart, f"{ctl} --user=root:lost put color blue", *create),
                save("$home/settings", MEMBER_WITH_PASSWORD + restriction + localize(added)),
                *quiet(restart, f"yes new | {passwd}", "rm rescue.*"),
                save("$home/settings", MEMBER_WITH_PASSWORD),
                *quiet(restart, f"{ctl} --user=root:lost get color 2>&1 | grep 'authentication failed'"),
                (f"{ctl} --user=root:new get color", "color\nblue\n"),
            ]
        )

    @if_long
    def test_static_cluster_starts_replaces_a_member_and_serves_discovery(self) -> None:
        replace = [
            command.replace("https://10.0.0.3:2380", "http://127.0.0.1:23803")
            for command, _ in steps_of("emergencies.md", "Replacing a member by hand")
        ]
        page = section(DOCS / "clustering.md", "Bootstrapping a cluster").replace("\\\n", "")
        [(first_member, cluster)] = re.findall(r"(twistedetcd --name=m1 .*) --initial-cluster=(\S+)", page)
        any_member = re.sub(r"(=m|:2379|:2380)1", r"\1$1", first_member)
        [discovery_flags] = re.findall(r"`(--discovery-token=.*?)`", section(DOCS / "clustering.md"))
        self.check(
            [
                (f'member() {{ exec {any_member} "${{@:2}}" > m$1.log 2>&1; }}', ""),
                ("ready() { until etcdctl endpoint health &> /dev/null; do sleep 0.2; done; }", ""),
                (f"cluster={cluster}", ""),
                ("for n in 1 2 3; do member $n --initial-cluster=$cluster & done", ""),
                ("export ETCDCTL_ENDPOINTS=127.0.0.1:23791,127.0.0.1:23792,127.0.0.1:23793", ""),
                ("ready; etcdctl put greeting hello", "OK\n"),
                *quiet("kill -9 $!; wait $!; rm -r m3.etcd"),
                *quiet("export ETCDCTL_ENDPOINTS=127.0.0.1:23791,127.0.0.1:23792"),
                *quiet("until etcdctl put greeting 'hello again'; do sleep 0.2; done"),
                *quiet(*(f"until {command}; do sleep 0.5; done" for command in replace)),
                ("member 3 --initial-cluster=$cluster --initial-cluster-state=existing &", ""),
                ("export ETCDCTL_ENDPOINTS=127.0.0.1:23793", ""),
                ("ready; etcdctl get greeting --print-value-only", "hello again\n"),
                ("unset ETCDCTL_ENDPOINTS", ""),
                *steps_of("clustering.md", "etcd discovery"),
                (f"for n in 5 6 7; do member $n {discovery_flags} & done", ""),
                ("export ETCDCTL_ENDPOINTS=127.0.0.1:23795,127.0.0.1:23796,127.0.0.1:23797", ""),
                ("ready; etcdctl member list | grep -c ', started'", "3\n"),
                ("kill $(jobs -p); wait", ""),
            ]
        )

    @if_long
    def test_procfile_starts_a_cluster(self) -> None:
        self.check(
            [
                ('cp "$DOCS/examples/Procfile" .', ""),
                ("honcho start > honcho.log 2>&1 &", ""),
                ("export ETCDCTL_ENDPOINTS=127.0.0.1:23791,127.0.0.1:23792,127.0.0.1:23793", ""),
                *quiet("until etcdctl endpoint health; do sleep 0.2; done", "kill $!; wait"),
            ]
        )

    def test_authentication_page_starts_with_a_password_and_adds_a_user(self) -> None:
        create, (start, _), *users = steps_of("authentication.md")[:7]
        member, endpoints, _ = START_SMALL_MEMBER
        self.check(
            [
                create,
                (member[0].replace("twistedetcd", start), ""),
                endpoints,
                *quiet("until etcdctl --user=root:secret endpoint health; do sleep 0.2; done"),
                *quiet(*(command for command, _ in users), "! etcdctl get /app/greeting"),
            ]
        )

    def test_tools_page_aliases_etcd_to_twistedetcd(self) -> None:
        self.check(steps_of("tools.md"))

    @if_long
    def test_nospace_recovery_frees_the_space_of_scattered_keys(self) -> None:
        self.check(
            [
                *START_SMALL_MEMBER,
                *quiet(f"{sys.executable} -c '{FILL_WITH_SCATTERED_KEYS}' 127.0.0.1:2379"),
                ("until etcdctl alarm list | grep NOSPACE; do sleep 0.2; done", OMITTED),
                *quiet("etcdctl del --prefix /obsolete/"),
                *steps_of("emergencies.md", "The quota is full"),
                ("printf %0500000d 0 | etcdctl put greeting", "OK\n"),
            ]
        )

    def test_json_api_and_nospace_recovery_commands_work_as_written(self) -> None:
        self.check(
            [
                *START_SMALL_MEMBER,
                *steps_of("json-api.md"),
                ("while printf %0500000d 0 | etcdctl put /obsolete/key; do :; done", OMITTED),
                ("until etcdctl alarm list | grep NOSPACE; do sleep 0.2; done", OMITTED),
                *quiet("etcdctl del --prefix /obsolete/"),
                *steps_of("emergencies.md", "The quota is full"),
                ("etcdctl put greeting hello", "OK\n"),
            ]
        )

    def test_readme_starts_members_with_twistd_from_a_file_a_flag_and_an_application(self) -> None:
        [application] = [one for one in programs("../README.md") if "EtcdService" in one]
        sample = (DOCS.parent / "examples/etcd.yaml").read_text()
        steps = [save("mine.tac", application), ("mkdir examples", ""), save("examples/etcd.yaml", sample)]
        # The other two use the default ports.
        urls = (
            "listen-client-urls",
            "advertise-client-urls",
            "listen-peer-urls",
            "initial-advertise-peer-urls",
        )
        ports = {name: f"http://127.0.0.1:{2380 if 'peer' in name else 2379}" for name in urls}
        options = "".join(f'{name.replace("-", "_")}="{url}", ' for name, url in ports.items())
        steps += [(f"sed -i 's|from_options(|&{options}|' mine.tac", "")]
        flags = "".join(f" --{name}={url}" for name, url in ports.items())
        from_file, with_backend, embedded = readme_commands("twistd ")
        for command, request, expected in (
            (from_file, "member list", "demo"),
            (with_backend + flags, "put greeting hello", "OK"),
            (embedded, "get greeting", "hello"),
        ):
            answers = f"etcdctl --endpoints=127.0.0.1:2379 {request} | grep {expected}"
            steps += [(f"{command} >> log 2>&1 &", "")]
            steps += quiet(f"until {answers}; do kill -0 $! || exit; sleep 0.2; done", "kill $!; wait")
        self.check([*steps, *quiet("grep -r berkeleydb berkeley.etcd")])

    def test_sample_configuration_refuses_writes_from_other_origins(self) -> None:
        post = """curl -s -o body -w '%{http_code}\\n' -d '{"key":"aw=="}' http://127.0.0.1:2379/v3/kv/put"""
        self.check(
            [
                save("etcd.yaml", (DOCS.parent / "examples/etcd.yaml").read_text()),
                ("twistedetcd --config-file=etcd.yaml 2> member.log &", ""),
                *quiet(f"until {post} | grep 200; do kill -0 $! || exit; sleep 0.2; done"),
                (f"{post} -H 'Origin: http://other.example'", "403\n"),
            ]
        )

    def test_readme_runs_tests_and_conformance_suites_with_trial_and_pytest(self) -> None:
        [suite] = [one for one in programs("../README.md") if "BackendKit" in one]
        commands = [*readme_commands("python -m twisted.trial "), *readme_commands("trial ")]
        self.assertEqual(["python -m twisted.trial test_mine", "trial twistedetcd"], commands)
        self.check(
            [
                save("test_mine.py", suite),
                *quiet(f"{commands[0]} | grep 'PASSED (.*successes=[1-9]'"),
                *quiet("trial tests.raft.test_values | grep 'PASSED (successes=[1-9]'"),
                *quiet(
                    f"pytest -p no:cacheprovider --basetemp=temp '{DOCS.parent}/tests/raft/test_vectors.py'"
                ),
            ]
        )

    @if_long
    def test_readme_checks_an_installation_with_trial(self) -> None:
        [command] = readme_commands("trial ")
        self.check(quiet(f"{command} | grep 'PASSED (.*successes=[1-9]'"))

    def test_tests_that_the_readme_saves_in_the_checkout_pass_make_check(self) -> None:
        tests = [one for one in programs("../README.md") if "BackendKit" in one or "def test_" in one]
        self.assertEqual(2, len(tests))
        for test in tests:
            for action in (["check"], ["format", "--check"]):
                command = [sys.executable, "-m", "ruff", *action, "--stdin-filename=test_mine.py"]
                done = subprocess.run(command, input=test, cwd=DOCS.parent, capture_output=True, text=True)
                self.assertEqual(0, done.returncode, done.stdout + done.stderr)
