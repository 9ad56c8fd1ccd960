"""
A member on a file system other than the checkout's, in a loop device.  This needs root.

Run as a program, this module is the load: it takes the directory of the mounted file system.
"""

import sys
import time
from pathlib import Path

from tests.platforms.runner import ROOT, Workspace
from twistedetcd import sync

IMAGE_SIZE = "5G"
"""The image is sparse.  The load keeps far less, but XFS and btrfs reserve space."""
ANY_PORTS = dict.fromkeys(
    ("listen_client_urls", "advertise_client_urls", "listen_peer_urls"), "http://127.0.0.1:0"
)
PURGES = 2
LARGE_VALUE = bytes(1 << 20)
PUTS_PER_COMPACTION = 50
LOAD_SECONDS_MAX = 1800
"""Only guards against a hang."""


def check_purges(workspace: Workspace, kind: str) -> str:
    image, volume = workspace.directory / "image", workspace.directory / "volume"
    volume.mkdir()
    workspace.set_up(["truncate", "--size", IMAGE_SIZE, image])
    workspace.set_up([f"mkfs.{kind}", "-q", image])
    # The mount, and with it the loop device, ends with its namespace.
    script = 'mount -o loop "$1" "$2" && shift 2 && exec "$@"'
    wrapper = ["unshare", "--mount", "sh", "-c", script, "sh", image, volume]
    workspace.set_up([*wrapper, "true"])
    return workspace.run([*wrapper, sys.executable, "-m", __name__, volume], ROOT).splitlines()[-1]


def write_through_purges(volume: Path) -> int:
    """Put until the member has purged its oldest WAL segment `PURGES` times; return the number of puts."""
    wal, count, oldest_names = volume / "data/member/wal", 0, set()
    deadline = time.monotonic() + LOAD_SECONDS_MAX
    with sync.serve(data_dir=volume / "data", **ANY_PORTS) as member:
        client = member.client
        while len(oldest_names) <= PURGES:
            assert time.monotonic() < deadline, "the member does not purge its WAL"
            oldest_names.add(min(wal.glob("*.wal")).name)
            revision = client.put("key", LARGE_VALUE)
            count += 1
            if count % PUTS_PER_COMPACTION == 0:
                client.compact(revision)
        client.put("key", "after the last purge")
    return count + 1


if __name__ == "__main__":
    print(f"{write_through_purges(Path(sys.argv[1]))} puts through {PURGES} purges of the WAL")
