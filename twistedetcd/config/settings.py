"""Flag values with their source, and suggestions for mistyped flag names."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from difflib import get_close_matches

from twistedetcd.config.flagtable import Flag
from twistedetcd.config.kinds import FlagValue

_SUGGESTION_SIMILARITY_MIN = 0.8
"""The minimum similarity for a suggestion: a typo reaches it, but a name that shares one word does not."""
_NAMESPACE_PATTERN = re.compile(r"etcd-|.*\.|")
"""The prefix of a normalized environment variable, or the section of a configuration file key."""


@dataclass(frozen=True, slots=True)
class FlagSetting:
    """
    A flag value set by the operator.

    Attributes:
        flag: The flag's definition.
        value: The parsed value.
        source: Where it was set: ``--name``, ``ETCD_NAME``, or a configuration file key and line.
    """

    flag: Flag
    value: FlagValue
    source: str


def env_var_name(name: str) -> str:
    """Return the name of the environment variable that sets a flag."""
    return "ETCD_" + name.upper().replace("-", "_")


def parse_flag_text(flag: Flag, text: str) -> FlagValue:
    """
    Parse a flag's value, stripping surrounding whitespace unless it is a free-form string.

    Raises:
        ValueError: The value is invalid; the message says why.
    """
    return flag.kind.parse(text if flag.kind.is_text else text.strip())


def has_enclosing_quotes(text: str) -> bool:
    """Return whether text is enclosed in quotes that a shell would have removed."""
    return len(text) > 1 and text[0] == text[-1] and text[0] in "'\""


def did_you_mean_hint(name: str, known: Mapping[str, Flag], prefix: str = "") -> str:
    """Return a "did you mean" hint with the most similar supported flag, or an empty string."""
    name = _normalize_flag_name(name)
    supported = {_normalize_flag_name(flag_name): flag_name for flag_name, flag in known.items() if flag.help}
    # A shared namespace would make any two names look similar, so only the rest is compared.
    namespace = _NAMESPACE_PATTERN.findall(name)[0]
    candidates = {
        normalized.removeprefix(namespace): flag
        for normalized, flag in supported.items()
        if normalized.startswith(namespace)
    }
    if candidates:
        name = name.removeprefix(namespace)
    else:
        candidates = supported
    matches = get_close_matches(name, list(candidates), 1, _SUGGESTION_SIMILARITY_MIN)
    return f"; did you mean {prefix}{candidates[matches[0]]}?" if matches else ""


def _normalize_flag_name(name: str) -> str:
    return name.lower().replace("_", "-")
