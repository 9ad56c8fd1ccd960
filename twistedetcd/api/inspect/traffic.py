"""Traffic counters by client host and user."""

from collections.abc import Mapping
from heapq import nlargest

from twistedetcd.api.security.identity import Identity
from twistedetcd.errors import EtcdError
from twistedetcd.pb.inspect_pb2 import ClientLoad
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.protocols.grpc.counting import UNATTRIBUTED_TRAFFIC_COUNTERS, ClientTrafficCounters

CLIENTS_KEPT_AFTER_EVICTION = 1000
"""Pruning keeps this many of the busiest clients, plus any with watches; it runs after as many new ones."""
REPORTED_CLIENTS_MAX = 100
INVALID_TOKEN_USER_LABEL = "(invalid token)"
_ZERO_TRAFFIC_COUNTS = (0, 0, 0)
_BYTES_PER_REQUEST_EQUIVALENT = 4096  # a transfer of this size ranks like one request

TrafficSample = Mapping[ClientTrafficCounters, tuple[int, int, int]]


class ClientTraffic:
    """The counters of a member's clients.  A connection looks them up once, then increments them directly."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._traffic_by_client: dict[tuple[str, str], ClientTrafficCounters] = {}
        self._tracked_clients_max = 2 * CLIENTS_KEPT_AFTER_EVICTION
        self._traffic_at_last_eviction: TrafficSample = {}
        self._evicted_request_count = 0

    def traffic_of(self, call: ServerCall) -> ClientTrafficCounters:
        """Return the traffic counters of the client that made an RPC."""
        if call.request.refusal is not None:
            return UNATTRIBUTED_TRAFFIC_COUNTERS  # this includes JSON over HTTP/2, which the gateway counts
        try:
            user = self._identity.caller(call).name
        except EtcdError:
            user = INVALID_TOKEN_USER_LABEL
        peer = call.connection.peer
        client = "in-process" if peer is None else getattr(peer, "host", "unix"), user
        traffic = self._traffic_by_client.get(client)
        if traffic is None:
            if len(self._traffic_by_client) >= self._tracked_clients_max:
                self._evict_least_busy_clients()
            # A lagging member may recognize the token by the next call.
            traffic = self._traffic_by_client[client] = ClientTrafficCounters(
                is_stale=user == INVALID_TOKEN_USER_LABEL
            )
        traffic.peer = peer
        return traffic

    def _evict_least_busy_clients(self) -> None:
        kept = set(self._busiest_clients(self._traffic_at_last_eviction, CLIENTS_KEPT_AFTER_EVICTION))
        for client, traffic in list(self._traffic_by_client.items()):
            if client not in kept and not traffic.watches:
                traffic.is_stale = True
                self._evicted_request_count += traffic.requests
                del self._traffic_by_client[client]
        self._tracked_clients_max = len(self._traffic_by_client) + CLIENTS_KEPT_AFTER_EVICTION
        self._traffic_at_last_eviction = self.sample()

    def _busiest_clients(self, since: TrafficSample, count: int) -> list[tuple[str, str]]:
        def load(client: tuple[str, str]) -> tuple[float, int]:
            traffic = self._traffic_by_client[client]
            return _client_load_score(*_traffic_since_sample(traffic, since)), traffic.requests

        return nlargest(count, self._traffic_by_client, key=load)

    @property
    def requests(self) -> int:
        """The number of requests from all clients since the member started."""
        return self._evicted_request_count + sum(
            traffic.requests for traffic in self._traffic_by_client.values()
        )

    def sample(self) -> TrafficSample:
        """Return a copy of the traffic counters, as a baseline from which `report` computes rates."""
        return {
            traffic: (traffic.requests, traffic.received_bytes, traffic.sent_bytes)
            for traffic in self._traffic_by_client.values()
        }

    def report(self, since: TrafficSample, seconds: float) -> list[ClientLoad]:
        """Return the busiest clients, with their rates since a sample that was taken ``seconds`` ago."""
        rows = []
        for address, user in self._busiest_clients(since, REPORTED_CLIENTS_MAX):
            traffic = self._traffic_by_client[address, user]
            requests, received, sent = (
                round(increase / seconds) for increase in _traffic_since_sample(traffic, since)
            )
            rows.append(
                ClientLoad(
                    address=address,
                    last_port=getattr(traffic.peer, "port", 0),
                    user=user,
                    watches=traffic.watches,
                    requests=traffic.requests,
                    received_bytes=traffic.received_bytes,
                    sent_bytes=traffic.sent_bytes,
                    requests_per_second=requests,
                    received_bytes_per_second=received,
                    sent_bytes_per_second=sent,
                )
            )
        return rows


def client_load_sort_key(row: ClientLoad) -> tuple[float, int]:
    """Return the sort key of a reported client: its current load, then its total requests."""
    rates = row.requests_per_second, row.received_bytes_per_second, row.sent_bytes_per_second
    return _client_load_score(*rates), row.requests


def _client_load_score(requests: int, received_bytes: int, sent_bytes: int) -> float:
    return requests + (received_bytes + sent_bytes) / _BYTES_PER_REQUEST_EQUIVALENT


def _traffic_since_sample(traffic: ClientTrafficCounters, since: TrafficSample) -> tuple[int, int, int]:
    requests, received, sent = since.get(traffic, _ZERO_TRAFFIC_COUNTS)
    return traffic.requests - requests, traffic.received_bytes - received, traffic.sent_bytes - sent
