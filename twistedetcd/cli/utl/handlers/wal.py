"""The commands that summarize a WAL."""

from twistedetcd.cli.utl import logs
from twistedetcd.cli.utl.arguments import ParsedCommandLine


def run_wal_verify(arguments: ParsedCommandLine) -> str:
    """Verify a WAL, and return its summary."""
    return "\n".join(logs.verify_and_summarize_wal(arguments.single_argument()))


def run_wal_dump(arguments: ParsedCommandLine) -> str:
    """Return a line for each entry of a WAL."""
    return "\n".join(logs.dump_wal_entries(arguments.single_argument(), arguments.flags["from-index"]))
