"""``python -m twistedetcd.testing.vectors DIR...``: replay every ``*.txt`` below the directories."""

import argparse
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from twistedetcd.testing.vectors.replay import replace_expected_outputs, replay
from twistedetcd.testing.vectors.syntax import VectorError

_USAGE_ERROR_EXIT_STATUS = 2


def build_argument_parser() -> argparse.ArgumentParser:
    """Return the command-line parser."""
    options = argparse.ArgumentParser(
        prog="python -m twistedetcd.testing.vectors",
        description="Replay Raft test vectors and compare the actual with the expected output.  The exit "
        "status is 0 if all files pass, 1 if one failed, 2 if there is nothing to replay.",
    )
    options.add_argument("directories", nargs="+", type=Path, metavar="DIR", help="directory of *.txt files")
    options.add_argument(
        "--rewrite", action="store_true", help="replace the expected output in each file; review the diff"
    )
    return options


def find_test_files(directories: Iterable[Path]) -> list[Path]:
    """
    Return the ``*.txt`` files under each directory, sorted by path within each.

    Raises:
        VectorError: A directory is missing or holds no file.
    """
    files = []
    for directory in directories:
        if not directory.is_dir():
            raise VectorError(f"{directory} is not a directory")
        found = sorted(path for path in directory.rglob("*.txt") if path.is_file())
        if not found:
            raise VectorError(f"there is no *.txt file in {directory}")
        files += found
    return files


def check_vector_file(path: Path) -> str | None:
    """Replay a test file and return a description of its failure, or ``None`` if it passes."""
    try:
        failure = replay(path.read_text(encoding="utf-8"))
    except (OSError, UnicodeDecodeError, VectorError) as error:
        return f"{path}: {error}"
    return None if failure is None else f"{path}:{failure.line}\n{failure}"


def _rewrite_expected_outputs(path: Path) -> str | None:
    try:
        text = path.read_text(encoding="utf-8")
        path.write_text(replace_expected_outputs(text), encoding="utf-8")
    except (OSError, UnicodeDecodeError, VectorError) as error:
        return f"{path}: {error}"
    return None


def main(arguments: Sequence[str] | None = None) -> int:
    """Replay or rewrite the test files selected on the command line, and return the exit status."""
    options = build_argument_parser().parse_args(arguments)
    try:
        files = find_test_files(options.directories)
    except VectorError as error:
        print(error, file=sys.stderr)
        return _USAGE_ERROR_EXIT_STATUS
    failed = 0
    for path in files:
        problem = _rewrite_expected_outputs(path) if options.rewrite else check_vector_file(path)
        failed += problem is not None
        print(f"ok      {path}" if problem is None else f"FAILED  {problem}")
    print(f"{len(files) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
