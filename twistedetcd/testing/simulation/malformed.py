"""A simulated client that sends malformed requests, which members must reject."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twistedetcd.errors import Code, NotSupportedForLearnerError
from twistedetcd.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from twistedetcd.testing.encodings import VARINT_BOUNDARY_LENGTHS
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.calls import (
    CONNECTION_LOST,
    CONNECTION_REFUSED,
    ClientCall,
    NetworkConditions,
)

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.machine import Machine

MALFORMED_REQUEST_INTERVAL_SECONDS = 0.5
_BOUNDARY_VALUE_SIZES = [size for size in VARINT_BOUNDARY_LENGTHS if size < 64 * 1024]


class MalformedClient:
    """
    Sends truncated puts and transactions at intervals.

    Args:
        caller: The client whose credentials are used.
        machines: The machines whose members may be called.
    """

    def __init__(self, caller: Caller, machines: Sequence[Machine]) -> None:
        self._caller = caller
        self._machines = machines
        self._random = caller.world.random("malformed requests")

    def run(self, seconds: float) -> None:
        """Schedule malformed client requests for the next ``seconds``."""
        for number in range(int(seconds / MALFORMED_REQUEST_INTERVAL_SECONDS)):
            self._caller.world.clock.callLater(
                number * MALFORMED_REQUEST_INTERVAL_SECONDS, self._send_malformed_request
            )

    def _send_malformed_request(self) -> None:
        random, caller = self._random, self._caller
        put = PutRequest(key=b"malformed", value=bytes(random.choice(_BOUNDARY_VALUE_SIZES)))
        txn = TxnRequest(success=[RequestOp(request_put=put)])
        name, request = ("Put", put) if random.random() < 0.8 else ("Txn", txn)
        call = ClientCall(
            caller.world,
            random,
            NetworkConditions(),
            lambda response: None,
            self._on_final_status,
            caller.headers,
        )
        call.begin(
            random.choice(self._machines), f"/etcdserverpb.KV/{name}", request.SerializeToString()[:-1]
        )

    def _on_final_status(self, code: Code, text: str) -> None:
        if code is not Code.INTERNAL and text not in (
            CONNECTION_REFUSED,
            CONNECTION_LOST,
            NotSupportedForLearnerError.message,
        ):
            self._caller.world.problem(
                "", f"a malformed request was not rejected as such: {code.name} {text}"
            )
