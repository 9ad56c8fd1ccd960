"""
Dynamic configuration: a program that picks up changes to its settings while it runs.

Start a member with ``make run``, then run:

    python examples/settings.py [ENDPOINT ...]

Change a setting with ``etcdctl put settings/greeting Salut``.  Deleting the key restores the default.
"""

import sys
from typing import Any

from twisted.internet.task import react

from twistedetcd import connect, prefix

DEFAULTS = {b"greeting": b"Hello", b"name": b"world"}


async def main(reactor: Any, *endpoints: str) -> None:
    """Print a greeting at startup and whenever a setting changes."""
    client = connect(endpoints or ["127.0.0.1:2379"])
    settings = client.mirror(*prefix(b"settings/"))

    def greet(_: object) -> None:
        present = {key.removeprefix(b"settings/"): record.value for key, record in settings.records.items()}
        chosen = {**DEFAULTS, **present}
        print(
            f"{chosen[b'greeting'].decode(errors='replace')}, {chosen[b'name'].decode(errors='replace')}!",
            flush=True,
        )

    settings.synced.addCallback(greet)
    async for event in settings:
        if settings.synced.called:
            greet(event)


if __name__ == "__main__":
    react(main, sys.argv[1:])
