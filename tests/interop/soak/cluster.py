"""The drills' cluster with self-management and backups, and the measurements of its members."""

import re
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from tests.interop.clusters import STATUS
from tests.interop.drills.cluster import SecureCluster
from tests.interop.servers import Server, run, script, wait_until
from tests.interop.soak import launcher
from tests.interop.soak.rule import MB, Checkpoint, Sample
from twistedetcd.pb import rpc_pb2 as pb

FLAGS = (
    "--initial-cluster-state=auto",
    "--restore-if-empty",
    # Short enough for backups and tokens to expire many times.
    "--backup-interval=2m",
    "--backup-keep=3",
    "--auth-token-ttl=60",
    # The soak may run beside other work, which must not cause elections or fill the log.
    "--heartbeat-interval=500",
    "--election-timeout=10000",
    "--warning-apply-duration=10s",
    "--warning-unary-request-duration=30s",
    "--bcrypt-cost=4",
)
COLLECTIONS, COLLECTION_PAUSE_SECONDS = 5, 2
"""A checkpoint takes the smallest of several heaps, because an upload in flight holds megabytes."""
BACKUP_SECONDS_MAX = 600


def disk_mb(directory: Path) -> int:
    blocks = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # The member deletes files meanwhile.
            blocks += path.stat().st_blocks
    return blocks * 512 // MB


class MeasuredCluster(SecureCluster):
    """Members that run the code in ``source``, and share the backup directory ``target``."""

    def __init__(self, directory: Path, source: Path) -> None:
        self.target = directory / "backup"
        program = [sys.executable, launcher.__file__, str(source)]
        super().__init__(str(directory), flags=[*FLAGS, f"--backup-to={self.target}"], program=program)
        self.target.mkdir()
        self._log_lines: Counter[str] = Counter()
        for server in self.servers.values():
            server.environment = {**server.environment, "PYTHONMALLOC": "malloc"}

    def status(self, name: str) -> pb.StatusResponse:
        """Wait for longer than `Members` does."""
        return self[name].call(STATUS, pb.StatusRequest())

    def move_leader(self, name: str) -> None:
        request = pb.MoveLeaderRequest(targetID=self.status(name).header.member_id)
        self[self.leader()].call("/etcdserverpb.Maintenance/MoveLeader", request)
        self.wait_until_serving()

    def renew_certificates(self, name: str) -> None:
        for certificate in name, f"{name}-server":
            self.authority.issue(certificate, self.certificate_hosts(name))

    def begin_outage(self) -> None:
        for server in self.servers.values():
            (server.directory / launcher.REFUSAL_FILE).touch()

    def end_outage(self) -> None:
        for name, server in self.servers.items():
            assert self.metric(name, "twistedetcd_backup_failures_total"), f"no upload of {name} was refused"
            (server.directory / launcher.REFUSAL_FILE).unlink()

    def wait_for_backups(self) -> None:
        """Wait until each member has uploaded all that is written now."""
        began = time.monotonic()

        def is_complete(name: str) -> bool:
            return time.monotonic() - began > self.metric(name, "twistedetcd_backup_archive_lag_seconds")

        wait_until(
            lambda: all(map(is_complete, self.live)),
            "backups",
            seconds_max=BACKUP_SECONDS_MAX,
            poll_seconds=1,
        )

    def restore(self) -> Server:
        """Kill all members, and return a single member that serves their backup."""
        name = self.live[0]
        for member in self.live:
            self.kill(member)
        server, seeds = self[name], self.initial_cluster([name])
        server.log = server.directory / "restored-log"
        flags = f"--data-dir={server.directory / 'restored'}", seeds
        identity = f"--name={name}", f"--initial-advertise-peer-urls={self.peer_url(name)}"
        run(script("twistedetcdutl"), "backup", "restore", str(self.target), *flags, *identity)
        return server.start(*flags)

    def sample(self, name: str) -> Sample:
        server = self[name]
        process = Path(f"/proc/{server.process.pid}")
        header = self.status(name).header
        status = dict(re.findall(r"^(\w+):\s+(\d+)", (process / "status").read_text(), re.M))
        new_lines = server.log.read_bytes().count(b"\n") - self._log_lines[name]
        self._log_lines[name] += new_lines
        return Sample(
            heap_mb=int(status["RssAnon"]) * 1024 // MB,
            descriptors=len(list((process / "fd").iterdir())),
            threads=int(status["Threads"]),
            data_mb=disk_mb(server.data),
            backup_mb=sum(map(disk_mb, self.target.glob(f"*/*{header.member_id:x}"))),
            log_lines=new_lines,
        )

    def checkpoints(self, writes: int) -> dict[str, Checkpoint]:
        found: dict[str, list[Checkpoint]] = {name: [] for name in self.servers}
        for _ in range(COLLECTIONS):
            time.sleep(COLLECTION_PAUSE_SECONDS)
            for name, server in self.servers.items():
                report = server.directory / launcher.REPORT_FILE
                server.process.send_signal(launcher.COLLECT_SIGNAL)
                wait_until(report.exists, f"{name} to collect its garbage")
                found[name].append(Checkpoint(writes, *map(int, report.read_text().split())))
                report.unlink()
        return {name: min(found[name], key=lambda checkpoint: checkpoint.live_bytes) for name in found}
