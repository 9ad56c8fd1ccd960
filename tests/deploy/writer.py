"""
Put new keys until standard input closes, and print each one that is acknowledged.

The arguments are the endpoint, the directory of the TLS files, root's password, and the keys' prefix.
"""

import select
import sys
from itertools import count

from twistedetcd import TLSOptions, sync
from twistedetcd.errors import EtcdError

PAUSE_SECONDS = 0.1


def main(endpoint: str, directory: str, password: str, prefix: str) -> None:
    tls = TLSOptions(
        cert_file=f"{directory}/client.crt",
        key_file=f"{directory}/client.key",
        trusted_ca_file=f"{directory}/ca.pem",
    )
    with sync.connect(endpoint, tls=tls, user="root", password=password, call_seconds=8) as client:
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
