"""Test vectors for quorum calculations: commit indexes and vote results."""

from collections.abc import Mapping, Sequence

from twistedetcd.raft.quorum import (
    INFINITE_INDEX,
    VoteResult,
    joint_acked_index,
    joint_vote_result,
    majority_acked_index,
    majority_vote_result,
)
from twistedetcd.testing.vectors.syntax import CommandError, Directive, VectorError, parse_number_argument

COMMANDS = frozenset({"committed", "vote"})
_VOTE_RESULT_NAMES = {
    VoteResult.PENDING: "VotePending",
    VoteResult.LOST: "VoteLost",
    VoteResult.WON: "VoteWon",
}
_VOTE_BY_LETTER = {"y": True, "n": False}
_MISSING_VALUE_PLACEHOLDER = "_"


class QuorumRunner:
    """The runner for one file of quorum directives, which are independent of each other."""

    def run_directive(self, directive: Directive) -> str:
        """Run a ``committed`` or ``vote`` directive and return its output."""
        try:
            if directive.command == "committed":
                return _run_committed_directive(directive)
            if directive.command == "vote":
                return _run_vote_directive(directive)
            raise CommandError("unknown command")
        except CommandError as error:
            return str(error)


def _parse_voter_sets(directive: Directive) -> tuple[list[int], list[int] | None, list[str]]:
    """Parse a quorum test command into voters, joint voters (or ``None``), and their indexes or votes."""
    first: list[int] = []
    second: list[int] | None = None
    values: list[str] = []
    for argument in directive.arguments:
        if argument.key == "cfg":
            first = list(map(parse_number_argument, argument.values))
        elif argument.key == "cfgj":
            second = [] if argument.values == ("zero",) else list(map(parse_number_argument, argument.values))
        elif argument.key in ("idx", "votes"):
            values = list(argument.values)
        else:
            raise VectorError(f"{directive.command} has no option {argument.key}")
    return first, second, values


def _values_by_voter[VoterValueT](
    ids: Sequence[int], values: Sequence[VoterValueT | None]
) -> dict[int, VoterValueT]:
    """Pair each distinct voter ID, in order, with its index or vote; omit voters whose value is ``None``."""
    distinct = list(dict.fromkeys(ids))
    if len(distinct) != len(values):
        raise CommandError(f"error: mismatched input for voters {distinct}: {len(values)} values")
    return {id: value for id, value in zip(distinct, values, strict=True) if value is not None}


def _run_committed_directive(directive: Directive) -> str:
    first, second, values = _parse_voter_sets(directive)
    ids = [*first, *(second or [])]
    acknowledged = _values_by_voter(
        ids,
        [None if value == _MISSING_VALUE_PLACEHOLDER else _parse_positive_index(value) for value in values],
    )
    table = _format_voter_index_table(sorted(set(ids)), acknowledged)
    if second is None:
        index = majority_acked_index(first, acknowledged)
        lines = _cross_check_commit_index(first, acknowledged, index)
    else:
        index = joint_acked_index(first, second, acknowledged)
        swapped = joint_acked_index(second, first, acknowledged)
        lines = [] if swapped == index else [f"{_format_index(swapped)} <-- via symmetry"]
    return table + "".join(line + "\n" for line in [*lines, _format_index(index)])


def _cross_check_commit_index(
    voters: Sequence[int], acknowledged: Mapping[int, int], index: int
) -> list[str]:
    """Recompute a quorum's commit index in equivalent ways; describe each result other than ``index``."""
    lower = {
        id: (min(acknowledged.values()) if acked < index else acked) for id, acked in acknowledged.items()
    }
    alternatives = {
        "counting": _brute_force_commit_index(voters, acknowledged),
        "zero-joint quorum": joint_acked_index(voters, [], acknowledged),
        "self-joint quorum": joint_acked_index(voters, voters, acknowledged),
        "overlaying lower indexes": majority_acked_index(voters, lower),
    }
    return [
        f"{_format_index(other)} <-- via {method}" for method, other in alternatives.items() if other != index
    ]


def _brute_force_commit_index(voters: Sequence[int], acknowledged: Mapping[int, int]) -> int:
    """Return the highest index acknowledged by a majority, computed by brute force."""
    if not voters:
        return INFINITE_INDEX
    acked = [acknowledged.get(voter, 0) for voter in voters]
    return max(index for index in [0, *acked] if 2 * sum(other >= index for other in acked) > len(acked))


def _parse_positive_index(text: str) -> int:
    value = parse_number_argument(text)
    if not value:
        raise VectorError("an index must not be 0; write _ for one that is not known")
    return value


def _format_voter_index_table(ids: Sequence[int], acknowledged: Mapping[int, int]) -> str:
    """Format one row per voter, with its index and a bar that shows how many voters it is ahead of."""
    if not ids:
        return "<empty majority quorum>"
    bars: dict[int, int] = {}
    before, bar = 0, 0
    for position, id in enumerate(sorted(ids, key=lambda id: (acknowledged.get(id, 0), id))):
        if position and acknowledged.get(id, 0) > before:
            bar = position
        before, bars[id] = acknowledged.get(id, 0), bar
    count = len(ids)
    rows = [" " * count + "    idx"]
    for id in ids:
        bar_text = (
            "x" * bars[id] + ">" + " " * (count - bars[id]) if id in acknowledged else "?" + " " * count
        )
        rows.append(f"{bar_text} {acknowledged.get(id, 0):5d}    (id={id:x})")
    return "".join(row + "\n" for row in rows)


def _format_index(index: int) -> str:
    return "∞" if index == INFINITE_INDEX else str(index)


def _run_vote_directive(directive: Directive) -> str:
    first, second, values = _parse_voter_sets(directive)
    for value in values:
        if value not in (*_VOTE_BY_LETTER, _MISSING_VALUE_PLACEHOLDER):
            raise VectorError(f"a vote is y, n or _, not {value!r}")
    votes = _values_by_voter([*first, *(second or [])], [_VOTE_BY_LETTER.get(value) for value in values])
    if second is None:
        return _VOTE_RESULT_NAMES[majority_vote_result(first, votes)]
    result = joint_vote_result(first, second, votes)
    swapped = joint_vote_result(second, first, votes)
    return _VOTE_RESULT_NAMES[result] + (
        "" if swapped is result else f"\n{_VOTE_RESULT_NAMES[swapped]} <-- via symmetry"
    )
