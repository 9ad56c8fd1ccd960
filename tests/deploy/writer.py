"""
Put new keys until standard input closes, and print each one that is acknowledged.

The arguments are the keys' prefix, the endpoints and, for a secure cluster, the directory of the TLS files
and root's password.
"""

import select
import sys
from itertools import count

from twistedetcd import TLSOptions, sync
from twistedetcd.errors import EtcdError

PAUSE_SECONDS = 0.1
CALL_SECONDS = 8


def connect(endpoints: str, directory: str = "", password: str = "") -> sync.Client:
    if not directory:
        return sync.connect(endpoints, call_seconds=CALL_SECONDS)
    tls = TLSOptions(
        cert_file=f"{directory}/client.crt",
        key_file=f"{directory}/client.key",
        trusted_ca_file=f"{directory}/ca.pem",
    )
    return sync.connect(endpoints, tls=tls, user="root", password=password, call_seconds=CALL_SECONDS)


def main(prefix: str, *connection: str) -> None:
    with connect(*connection) as client:
        for number in count():
            if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
                return
            try:
                client.put(f"{prefix}{number}", "value")
            except EtcdError as error:
                print(repr(error), file=sys.stderr)
            else:
                print(f"{prefix}{number}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
