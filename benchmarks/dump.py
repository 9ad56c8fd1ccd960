"""``python -m benchmarks.dump``: the peak memory of both ``dump`` commands on a large store."""

import argparse
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import our_program
from benchmarks.harness.servers import start


def peak_mib(command: list[str], keys: int) -> float:
    """Run a dump command, check that it printed all keys, and return its peak resident memory."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        lines = sum(1 for _ in process.stdout or ())
        _, status, usage = os.wait4(process.pid, 0)
    if status or lines != keys + 2:
        raise BenchError(f"{command[0]} printed {lines} lines and ended with wait status {status}")
    return usage.ru_maxrss / 1024


def main() -> None:
    """Run the benchmark on a new member."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    keys = parser.parse_args().keys
    with TemporaryDirectory() as directory, ChildProcesses() as children:
        server = start(children, our_program(""), Path(directory))
        server.load(keys)
        ctl = [str(Path(sys.executable).with_name("twistedetcdctl")), f"--endpoints={server.url('')}"]
        print(
            f"twistedetcdctl dump: {peak_mib([*ctl, 'dump', 'bench/', '--prefix'], keys):.0f} MiB", flush=True
        )
        snapshot = str(Path(directory, "snapshot.db"))
        subprocess.run([*ctl, "snapshot", "save", snapshot], check=True, capture_output=True)
        utl = [str(Path(sys.executable).with_name("twistedetcdutl")), "dump", snapshot, "bench/", "--prefix"]
        print(f"twistedetcdutl dump: {peak_mib(utl, keys):.0f} MiB")


if __name__ == "__main__":
    main()
