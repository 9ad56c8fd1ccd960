"""The ``import`` command."""

import sys
from dataclasses import replace
from functools import partial

from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.progress import make_progress_bar
from twistedetcd.cli.utl.arguments import (
    DEFAULT_INITIAL_CLUSTER,
    ParsedCommandLine,
)
from twistedetcd.cli.utl.convert import (
    import_etcd_data_dir,
)
from twistedetcd.cli.utl.handlers.restore import check_size_against_quota, parse_restore_options
from twistedetcd.cli.utl.import_confirmation import CutoverConfirmation
from twistedetcd.cli.utl.import_source import SourceEndpoint
from twistedetcd.cli.utl.live_import import import_live
from twistedetcd.cli.utl.ownership import as_new_member_owner
from twistedetcd.config.flagtable import DEFAULT_PEER_URL
from twistedetcd.files.data_directory import DataDirectory


def run_import(arguments: ParsedCommandLine) -> str:
    """Create a member from etcd's data directory or a running etcd."""
    flags = arguments.flags
    check_size = partial(check_size_against_quota, arguments)
    if not flags["from"]:
        source, data_dir = arguments.single_argument(), parse_restore_options(flags).data_dir
        wal_dirs = flags["from-wal-dir"], flags["wal-dir"]
        etcd = DataDirectory(source, flags["from-wal-dir"])
        with as_new_member_owner(data_dir, flags["wal-dir"], [etcd.store.database, etcd.wal]):
            for warning in import_etcd_data_dir(
                source,
                data_dir,
                flags["backend"],
                make_progress_bar(),
                *wal_dirs,
                check_size,
                flags["wal"],
            ):
                arguments.print_notice(f"Warning: {warning}")
        arguments.print_notice(f"imported {source} to {data_dir}")
        return ""
    if arguments.positionals:
        raise bad_arguments_error("import takes a data directory or --from, not both")
    access = SourceEndpoint(flags["from"], flags["user"], flags["cacert"], flags["cert"], flags["key"])
    options = parse_restore_options(flags)
    urls = options.initial_advertise_peer_urls
    if options.initial_cluster == DEFAULT_INITIAL_CLUSTER:
        own_peers = ",".join(f"{options.name}={url}" for url in urls.split(","))
        options = replace(options, initial_cluster=own_peers)
    if urls == DEFAULT_PEER_URL:
        arguments.print_notice(
            f"Warning: the new member will have the peer URL {urls}, which other machines cannot reach; "
            "pass the member's --initial-advertise-peer-urls, or run `etcdctl member update` afterwards"
        )
    confirmation = CutoverConfirmation(sys.stdin, is_confirmed=flags["yes"])
    confirmation.poll()  # If the input has already ended, fail before the download.
    tls_files = access.ca_file, access.cert_file, access.key_file
    with as_new_member_owner(options.data_dir, options.wal_dir, tls_files):
        result = import_live(
            access,
            options,
            confirmation.poll,
            arguments.print_notice,
            make_progress_bar(),
            check_size,
        )
    return (
        f"{options.data_dir} has all data up to revision {result.revision}.  The etcd at {access.url} has "
        f"rejected writes for {result.read_only_seconds:.1f} s: stop it and start the new member, "
        "whose peer URL is "
        f"{urls}."
    )
