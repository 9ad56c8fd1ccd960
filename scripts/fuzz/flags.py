"""Fuzz target for flags, environment variables and the configuration file."""

import json
import random
from contextlib import suppress

from scripts.fuzz.run import mutate_bytes
from twistedetcd.config import FILE_KEYS, EarlyExit, env_var_name, parse
from twistedetcd.config.flagtable import FLAG_BY_NAME
from twistedetcd.errors import ConfigError, UsageError

FLAG_NAMES = sorted(FLAG_BY_NAME)
CONFIG_FILE_KEYS = sorted(FILE_KEYS)
SAMPLE_FLAG_VALUES = [
    "",
    "true",
    "false",
    "0",
    "-1",
    "1",
    "0x10",
    "99999999999999999999",
    "1e3",
    "5s",
    "-5s",
    "1h1m1.5s",
    "9999999h",
    "http://127.0.0.1:1",
    "http://[::1]:99999",
    "unix://a",
    "https://a.b:1",
    "a=http://127.0.0.1:1",
    "default=http://localhost:2380",
    "a,b",
    "\0",
    "\u0661",
]


def _maybe_mutate_text(rng: random.Random, text: str) -> str:
    if rng.random() < 0.7:
        return text
    return mutate_bytes(rng, text.encode(), 2).decode("utf-8", "surrogateescape")


def fuzz_configuration(rng: random.Random) -> None:
    """Check that random settings parse, or raise only ``EarlyExit``, ``UsageError`` or ``ConfigError``."""
    arguments = []
    for _ in range(rng.randint(0, 4)):
        dashes, name, value = (
            rng.choice(["-", "--"]),
            _maybe_mutate_text(rng, rng.choice(FLAG_NAMES)),
            rng.choice(SAMPLE_FLAG_VALUES),
        )
        arguments.append(
            f"{dashes}{name}={_maybe_mutate_text(rng, value)}" if rng.random() < 0.8 else f"{dashes}{name}"
        )
    environment = {
        env_var_name(_maybe_mutate_text(rng, rng.choice(FLAG_NAMES))): _maybe_mutate_text(
            rng, rng.choice(SAMPLE_FLAG_VALUES)
        )
        for _ in range(rng.randint(0, 2))
    }
    tree: dict[str, object] = {}
    for _ in range(rng.randint(0, 4)):
        subtree = tree
        *sections, key = rng.choice(CONFIG_FILE_KEYS).split(".")
        for section in sections:
            inner = subtree.setdefault(section, {})
            subtree = inner if isinstance(inner, dict) else {}
        subtree[key] = rng.choice([*SAMPLE_FLAG_VALUES, True, None, 1, -1, 1.5, [], ["a"], {"a": 1}, 10**30])
    file = (
        mutate_bytes(rng, json.dumps(tree).encode(), 2) if rng.random() < 0.5 else json.dumps(tree).encode()
    )
    if rng.random() < 0.5:
        arguments.append("--config-file=a")
    with suppress(EarlyExit, UsageError, ConfigError):
        parse(arguments, environment, lambda path: file)
