"""Run the cases that the arguments select, print each that fails, and count them."""

import argparse
import signal
import sys
from collections import Counter
from contextlib import closing
from tempfile import TemporaryDirectory

from tests.interop.lifecycle_steps.cases import ACTIONS_BY_PHASE, SCENARIOS, WAIT_SECONDS_MAX, Case
from tests.interop.lifecycle_steps.runner import STEPS_MAX, Runner


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("scenario", nargs="?", choices=SCENARIOS)
    parser.add_argument("phase", nargs="?", choices=ACTIONS_BY_PHASE)
    parser.add_argument("action", nargs="?", help="such as 'stop cancel start'")
    parser.add_argument(
        "point",
        nargs="?",
        type=lambda text: int(text) if text.isdigit() else text,
        help="the number of a reactor callback, or the name of an application's callback",
    )
    parser.add_argument("--steps", type=int, default=STEPS_MAX, help="reactor callbacks to try in a phase")
    parser.add_argument("--wait", type=float, default=WAIT_SECONDS_MAX, help="seconds that count as a hang")
    parser.add_argument("--verbose", action="store_true", help="print the member's log, and every case")
    return parser.parse_args()


def run_phase(runner: Runner, phase: str, arguments: argparse.Namespace) -> Counter[str]:
    if arguments.point is None:
        results = runner.run_phase(phase, [arguments.action] if arguments.action else (), arguments.steps)
    else:
        chosen = Case(phase, arguments.action, arguments.point)
        results = [(chosen, runner.run(chosen))]
    counts: Counter[str] = Counter()
    for case, outcome in results:
        if outcome.problems or arguments.verbose:
            print(runner.describe(case, outcome), flush=True)
        if outcome.problems:
            counts["failed"] += 1
        elif outcome.has_acted or case.point is None:
            counts["passed"] += 1
        else:
            counts["unreached"] += 1
    return counts


def summarize(counts: Counter[str]) -> str:
    return f"{counts['passed']} passed, {counts['failed']} failed, {counts['unreached']} not reached"


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The peers must end too.
    total: Counter[str] = Counter()
    for scenario in [arguments.scenario] if arguments.scenario else SCENARIOS:
        with (
            TemporaryDirectory(prefix="lifecycle-steps-") as directory,
            closing(Runner(scenario, directory, arguments.wait, arguments.verbose)) as runner,
        ):
            runner.start()
            for phase in [arguments.phase] if arguments.phase else SCENARIOS[scenario].phases:
                counts = run_phase(runner, phase, arguments)
                print(f"== {scenario} {phase}: {summarize(counts)}", flush=True)
                total += counts
    print(summarize(total))
    return 1 if total["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
