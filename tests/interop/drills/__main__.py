"""Run the drills on this checkout and on other servers, and print the results side by side."""

import sys
from argparse import ArgumentParser
from collections.abc import Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import SkipTest

import grpc

from tests.interop.drills.cluster import CHECKOUT, EMBEDDED, find_program
from tests.interop.drills.disturbances import DISTURBANCES
from tests.interop.drills.drill import Outcome, describe_failures, run_drill
from tests.interop.drills.loads import IMPATIENT_LOADS, LOADS

LEGEND = """\
Each cell has failed/all calls, the failed writes that took effect, and the longest wait.
A ! marks failures that docs/guarantees.md does not allow. Impatient calls give up after 100 to 300 ms."""


def format_cell(outcome: Outcome | None, loads: Iterable[str]) -> str:
    if outcome is None:
        return "incomplete  "
    calls = [call for call in outcome.calls if call.load in loads]
    failed = [call for call in calls if call.error is not None]
    stored = sum(call.is_stored for call in failed)
    longest_seconds = max(call.interval.ended - call.interval.began for call in calls)
    mark = "!" if any(call.load in loads for call in outcome.needless_failures) else " "
    return f"{len(failed)}/{len(calls):<4} {stored:3} {longest_seconds:5.1f}s {mark}"


def print_row(title: str, cells: Iterable[str]) -> None:
    print((f"{title:18}" + "".join(f"{cell:>25}" for cell in cells)).rstrip(), flush=True)


def print_outcomes(name: str, outcomes: Mapping[str, Outcome | None], all_errors: bool) -> None:
    print()
    print_row(name, (f"{server}  " for server in outcomes))
    for loads, total in (LOADS, "total"), (IMPATIENT_LOADS, "impatient total"):
        for load in loads:
            print_row(f"  {load}", (format_cell(outcome, [load]) for outcome in outcomes.values()))
        print_row(f"  {total}", (format_cell(outcome, loads) for outcome in outcomes.values()))
    for server, outcome in outcomes.items():
        if outcome is not None:
            for line in describe_failures(outcome.calls if all_errors else outcome.needless_failures):
                print(f"  {server}: {line}", flush=True)


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.interop.drills", description=__doc__)
    parser.add_argument(
        "servers",
        nargs="+",
        help=f"{CHECKOUT}, {EMBEDDED}, a release's version, a git revision, or etcd (see ETCD)",
    )
    parser.add_argument("--only", nargs="+", choices=DISTURBANCES, help="run only these disturbances")
    parser.add_argument("--errors", action="store_true", help="list the allowed errors too")
    arguments = parser.parse_args()
    failed_drills = []
    with TemporaryDirectory(prefix="drills-") as directory:
        try:
            programs = {
                server: find_program(server, Path(directory, f"source-{number}"))
                for number, server in enumerate(arguments.servers)
            }
        except (SkipTest, ValueError) as error:
            parser.error(str(error))
        print(LEGEND, flush=True)
        for name in arguments.only or DISTURBANCES:
            outcomes = {}
            for server, program in programs.items():
                try:
                    outcome = run_drill(DISTURBANCES[name], f"{directory}/cluster", program)
                except (AssertionError, grpc.RpcError) as error:
                    print(f"\n{name} is incomplete on {server}: {error}", flush=True)
                    outcome = None
                outcomes[server] = outcome
                if server in (CHECKOUT, EMBEDDED) and (outcome is None or outcome.needless_failures):
                    failed_drills.append(f"{name} ({server})")
            print_outcomes(name, outcomes, arguments.errors)
    if failed_drills:
        sys.exit(f"This checkout failed these drills: {', '.join(failed_drills)}.")


if __name__ == "__main__":
    main()
