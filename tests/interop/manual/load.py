"""
A client that writes until the file ``stop`` exists, and then checks that no acknowledged write is lost.

It uses ``ca.pem``, ``root.pem`` and ``root.key`` in the directory ``client``, and creates the file ``wrote``
after each write.  Its argument lists the endpoints.
"""

import sys
import time
from itertools import count
from pathlib import Path

from twistedetcd import TLSOptions, prefix, sync
from twistedetcd.errors import EtcdError

PAUSE_SECONDS = 0.02


def main(endpoints: list[str]) -> None:
    tls = TLSOptions(trusted_ca_file="client/ca.pem", cert_file="client/root.pem", key_file="client/root.key")
    acknowledged = set()
    with sync.connect(endpoints, tls=tls) as client:
        for number in count():
            if Path("stop").exists():
                break
            key = b"/load/%d" % number
            try:
                client.put(key, key)
            except EtcdError as error:
                print(f"the write {number} failed: {error}", flush=True)
            else:
                acknowledged.add(key)
                Path("wrote").touch()
            time.sleep(PAUSE_SECONDS)
        lost = acknowledged - {one.value for one in client.scan(*prefix("/load/"))}
    print(f"{len(acknowledged)} writes were acknowledged")
    if lost:
        sys.exit(f"these are lost: {sorted(lost)}")


if __name__ == "__main__":
    main(sys.argv[1].split(","))
