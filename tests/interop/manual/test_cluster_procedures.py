"""
The recommended cluster moves a member and replaces its CA as the manual says, while a client writes.

Each host is a directory, and 10.0.0.N is 127.0.0.N.  Shell functions stand in for systemd and for ``ssh``.
"""

import re
import shlex
import sys
from pathlib import Path

from tests.interop.manual.shell import ShellCase, quiet, save
from tests.interop.procedures import DOCS, Step, section, steps_of
from tests.tiers import if_long

HOSTS = ("m1", "m2", "m3")
LOAD_PROGRAM = Path(__file__).with_name("load.py")
LOCAL_SETTINGS = """
ETCD_DATA_DIR=data
ETCD_BACKUP_TO=../backups
ETCD_QUOTA_BACKEND_BYTES=50000000
ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION=true
"""
"""The last one is needed because every connection comes from 127.0.0.1."""
FUNCTIONS = """
systemctl() {
    case $1 in stop | disable | restart) kill $(cat pid); wait $(cat pid);; esac
    case $1 in enable | restart) launch; ready;; esac
}
launch() {
    : > member.log
    (set -a; . ./settings; exec twistedetcd) >> member.log 2>&1 &
    echo $! > pid
}
ready() {
    until grep -q 'ready to serve client' member.log; do kill -0 $(cat pid) || return; sleep 0.2; done
}
on() { cd $1; eval "$2"; local status=$?; cd ..; return $status; }
give_client() { cp $1 client/new && mv client/new client/$2; }
await_write() { rm -f wrote; until [ -e wrote ]; do kill -0 $load || return; sleep 0.1; done; }
true"""
CHECK = "twistedetcdctl check cluster"
HEALTHY = (f"{CHECK} | grep -v ^Releases:", "No warnings; checked 3 of 3 members.\n")


def localize(text: str) -> str:
    return (
        text.replace("10.0.0.", "127.0.0.")
        .replace("/etc/etcd", "etc")
        .replace("/etc/default/etcd", "settings")
    )


def commands_of(page: str, heading: str) -> list[str]:
    return [localize(command).replace("-o etcd ", "") for command, _ in steps_of(page, heading)]


def on(host: str, *commands: str) -> list[Step]:
    return quiet(*(f"on {host} {shlex.quote(command)}" for command in commands))


def for_host(host: str, text: str) -> str:
    """Adapt what the manual shows for ``m1``."""
    return text.replace("m1", host).replace("127.0.0.1", f"127.0.0.{host[1]}")


def with_writes(steps: list[Step]) -> list[Step]:
    """Require an acknowledged write after each step."""
    return [one for step in steps for one in (step, *quiet("await_write"))]


def start_cluster(more_settings: str = "", more_files: str = "") -> list[Step]:
    *create, _, endpoints, credentials, health, _ = commands_of("auto-cluster.md", "Setting up")
    [settings] = re.findall(r"(?s)```ini\n(.*?) *```", section(DOCS / "auto-cluster.md", "Setting up"))
    own, shared = localize(settings).split("\n\n")
    steps = quiet(FUNCTIONS, *create, "mkdir backups client", "cp ca.pem root.pem root.key client")
    for host in HOSTS:
        steps += quiet(
            f"mkdir -p {host}/etc", f"cp ca.pem root-password {host}.pem {host}.key {more_files} {host}/etc"
        )
        steps.append(
            save(f"{host}/settings", f"{for_host(host, own)}\n{shared}{LOCAL_SETTINGS}{more_settings}")
        )
        steps += on(host, "launch")
    for host in HOSTS:
        steps += on(host, "ready")
    load = f"{sys.executable} {LOAD_PROGRAM} $ETCDCTL_ENDPOINTS > load.log 2>&1 & load=$!"
    return [*steps, *quiet(endpoints, credentials, health, load, "await_write")]


def stop_load() -> list[Step]:
    return quiet("await_write", "touch stop; wait $load || { cat load.log; false; }")


class NewCaTests(ShellCase):
    def test_certificates_of_the_first_and_the_next_ca_pass_strict_verification(self) -> None:
        """Since Python 3.13, a default ``ssl`` context verifies strictly, and so does urllib3."""
        *create, _, _, _, _, _ = commands_of("auto-cluster.md", "Setting up")
        *replace, _, _, _, _, _, _ = commands_of("tls.md", "Replacing the CA")
        *renew, _, _ = commands_of("tls.md", "Renewing the certificates")
        verify = "openssl verify -x509_strict -CAfile ca.pem m1.pem m2.pem m3.pem root.pem"
        self.check(quiet(*create, verify, *replace, *renew, verify))

    def test_repeating_the_first_step_overwrites_no_ca(self) -> None:
        *create, _, _, _, _, _, _ = commands_of("tls.md", "Replacing the CA")
        steps = quiet("echo certificate > ca.pem; echo key > ca.key", *create)
        steps += quiet("sha256sum ca.* old/* both.pem > sums", *(f"{one} || true" for one in create))
        self.check([*steps, *quiet("sha256sum --check sums")])


@if_long
class ClusterProcedureTests(ShellCase):
    def test_moved_member_keeps_every_write_and_the_cluster_still_restores_itself(self) -> None:
        commands = commands_of("auto-cluster.md", "Moving a member")
        issue, update, stop, install, edit, start, edit_seeds, restart, endpoints, check = commands
        self.assertEqual(CHECK, check)
        move = [
            *quiet(issue, update, "cp m3.pem m3"),
            *on("m3", stop, install, edit, start),
            *on("m1", edit_seeds, restart),
            *on("m2", edit_seeds, restart),
            *quiet(endpoints),
        ]
        list_keys = "twistedetcdctl get /load/ --prefix"
        lose_all = quiet(
            f"{list_keys} > before", "ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 twistedetcdctl backup now"
        )
        for command in ("systemctl stop etcd; rm -r data", "launch", "ready"):
            lose_all += [step for host in HOSTS for step in on(host, command)]
        self.check(
            [
                *start_cluster(),
                *with_writes(move),
                HEALTHY,
                *quiet(
                    "twistedetcdctl member list | grep 'm3, https://127.0.0.4:2380, https://127.0.0.4:2379'"
                ),
                *stop_load(),
                *lose_all,
                *quiet(f"{list_keys} | cmp before"),
            ]
        )

    def test_new_ca_keeps_every_write_and_shuts_out_the_old_certificates(self) -> None:
        commands = commands_of("tls.md", "Replacing the CA")
        *create, trust_both, verify, use_new, health, trust_new, restart = commands
        *renew, install, _ = commands_of("tls.md", "Renewing the certificates")
        steps = quiet("cp root.pem forgotten.pem", *create, "give_client both.pem ca.pem")
        for host in HOSTS:
            steps += [*quiet(f"cp both.pem {host}"), *on(host, trust_both)]
        steps += quiet(f"! {verify}", *renew, "give_client root.pem root.pem")
        for host in HOSTS:
            # The check fails for as long as any member has its old certificate.
            steps += quiet(f"! ({use_new}; {health})", f"cp {host}.pem {host}")
            steps += on(host, for_host(host, install))
        forgotten = "ETCDCTL_CERT=forgotten.pem twistedetcdctl get greeting"
        steps += quiet(verify, use_new, health, f"! {verify} forgotten.pem", forgotten)
        for host in HOSTS:
            steps += [*quiet(f"cp ca.pem {host}"), *on(host, trust_new, restart)]
        is_rejected = "grep 'rejected connection.*remote-addr.*unknown authority.*CN=root' m?/member.log"
        self.check(
            [
                *start_cluster(),
                *with_writes([*steps, *quiet("give_client ca.pem ca.pem")]),
                HEALTHY,
                *stop_load(),
                *quiet(f"! {is_rejected}", f"! {forgotten}", is_rejected),
            ]
        )
