"""
Runs ``twistedetcdutl``, and pauses after each step of a live import.

The program prints ``step NAME``, and continues once it can read a line or its input has ended.
"""

import signal
import sys

from twistedetcd.cli.utl import live_import
from twistedetcd.cli.utl.import_source import SourceCluster
from twistedetcd.cli.utl.main import main
from twistedetcd.cli.utl.members import StagedDataDirectory
from twistedetcd.files import data_directory
from twistedetcd.pb.rpc_pb2 import AlarmRequest


def pause_after(owner, name, describe=None):
    function = getattr(owner, name)

    def pausing(*arguments):
        result = function(*arguments)
        print("step", describe(*arguments) if describe else name, flush=True)
        sys.stdin.readline()
        return result

    setattr(owner, name, pausing)


def describe_rpc(source, method, request):
    return AlarmRequest.AlarmAction.Name(request.action) if isinstance(request, AlarmRequest) else method


if __name__ == "__main__":
    # The tests themselves may run in the background, or under nohup.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    pause_after(SourceCluster, "call", describe_rpc)
    pause_after(SourceCluster, "stream", lambda source, method, *_: method)
    pause_after(StagedDataDirectory, "create_backend")
    pause_after(live_import, "restore_into_staging_dir")
    pause_after(data_directory, "rename_durably")
    main()
