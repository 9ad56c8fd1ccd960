"""
A `twisted.web` site with bounded memory per request and support for streaming requests.

`twistedetcd.protocols.http1.lifecycle` has the rules by which its connections are read and closed.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.web.resource import Resource
from twisted.web.server import Site

from twistedetcd.protocols.http1.channel import Channel
from twistedetcd.protocols.http1.header_cache import HeaderCache
from twistedetcd.protocols.http1.request import Request, RequestBodyPolicy
from twistedetcd.protocols.rejections import RejectedClients


class BodyLimitingSite(Site):
    """
    A site that limits the memory used by request bodies.

    Args:
        root: The root resource.
        clock: Schedules timeouts.
        bodies: Selects the requests whose body is read; by default, none.
        rejected_clients: Counts and logs the requests that are turned away, on a port for clients.
        record_refusal: Called with the name of a limit, for each request that is refused at it.

    Attributes:
        buffered_body_bytes: The total bytes buffered for incomplete bodies.
    """

    noisy = False
    protocol = Channel  # type: ignore[assignment]
    requestFactory = Request

    def __init__(
        self,
        root: Resource,
        clock: IReactorTime,
        bodies: RequestBodyPolicy | None = None,
        rejected_clients: RejectedClients | None = None,
        record_refusal: Callable[[str], object] = lambda limit: None,
    ) -> None:
        # Twisted's timeout also closes idle connections, and those whose response is still being sent.
        super().__init__(root, timeout=None, reactor=clock)
        self.clock = clock
        self.body_policy = bodies or RequestBodyPolicy()
        self.rejected_clients = rejected_clients
        self.record_refusal = record_refusal
        self.buffered_body_bytes = 0
        self.header_cache = HeaderCache()

    def log(self, request: Any) -> None:
        """Write no access log, like etcd: health probes would flood it."""

    def startFactory(self) -> None:
        """Start no timer: Twisted's would wake the process every second to format the access log's date."""

    def stopFactory(self) -> None:
        """Do nothing, like `startFactory`."""
