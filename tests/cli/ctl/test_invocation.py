"""What the handler of a new command can rely on."""

from tests.cli.ctl import CtlCase
from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl import inspection
from twistedetcd.pb.inspect_pb2 import UsageRequest


class CallTests(CtlCase):
    def test_call_reaches_a_service_that_etcd_does_not_have(self):
        async def count_keys(invocation):
            response = await invocation.call("Inspect/Usage", UsageRequest())
            invocation.display.print_response(response, str(response.total.keys))

        self.patch(inspection, "COMMANDS", [Command("du", "", "Count the keys", count_keys)])
        self.run_ok("put a 1")
        self.assertEqual("1\n", self.run_ok("du"))
