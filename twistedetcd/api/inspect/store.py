"""The Inspect RPCs on the key-value store. They are linearizable and omit keys the caller may not read."""

from collections.abc import Callable
from functools import partial
from typing import Any

from twistedetcd.api.calls import build_unary_method, respond_from_deferred
from twistedetcd.api.security.access import Access, Recheck, check_authenticated
from twistedetcd.api.sliced_reads import serve_sliced_read
from twistedetcd.apply.permissions import READ
from twistedetcd.auth.store import Caller
from twistedetcd.errors import RequestTooLargeError
from twistedetcd.interfaces import Work
from twistedetcd.mvcc.inspection import StoreInspection
from twistedetcd.pb import inspect_pb2 as pb
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer

RESULT_ROWS_DEFAULT = 100
RESULT_ROWS_MAX = 1000
USAGE_PREFIX_DEPTH_MAX = 16
REVISIONS_PER_REQUEST_MAX = 10_000

InspectionQuery = Callable[[StoreInspection, Any], Work[Any]]


class StoreInspectionAPI:
    """Handles the Inspect service's RPCs on the key-value store: Browse, Changes, Usage and Times."""

    def __init__(self, member: EtcdServer, access: Access) -> None:
        self._member = member
        self._access = access
        self._store = member.store
        self._revision_times = member.revision_times

    def methods(self) -> dict[str, Method]:
        return {
            "Browse": self._build_query_method(pb.BrowseRequest, self._browse_keys),
            "Changes": self._build_query_method(pb.ChangesRequest, self._list_key_changes),
            "Usage": self._build_query_method(pb.UsageRequest, self._measure_usage_by_prefix),
            "Times": build_unary_method(self._member, pb.TimesRequest, self._handle_revision_times),
        }

    def _build_query_method(self, request_class: Any, query: InspectionQuery) -> Method:
        handle = partial(self._authorize_and_serve_query, query)
        return build_unary_method(self._member, request_class, handle)

    def _authorize_and_serve_query(
        self, query: InspectionQuery, call: ServerCall, raw: bytes, request: Any
    ) -> None:
        def on_authorized(caller: Caller | None) -> None:
            recheck = self._access.prepare_recheck(call, caller, check_authenticated)
            serve_sliced_read(
                self._member,
                call,
                partial(self._execute_query, query, request, recheck),
                [request],
                is_inspection=True,
            )

        respond_from_deferred(
            call, self._access.authorize_linearizable(call, check_authenticated), on_authorized
        )

    def _execute_query(self, query: InspectionQuery, request: Any, recheck: Recheck) -> Work[list[bytes]]:
        auth = self._access.auth
        inspection = self._store.inspect(auth.permitted_ranges(recheck(), READ))
        header, view = self._member.encode_header(), self._store.read()
        try:
            response = yield from self._access.fail_if_auth_changed(query(inspection, request), auth.revision)
        finally:
            view.end()
        return [header, response.SerializeToString()]

    def _clamp_to_current_revision(self, revision: int) -> int:
        return revision if 0 < revision < self._store.revision else self._store.revision

    def _browse_keys(self, inspection: StoreInspection, request: pb.BrowseRequest) -> Work[pb.BrowseResponse]:
        self._store.check_revision_readable(request.revision)
        main_revision = self._clamp_to_current_revision(request.revision)
        return inspection.browse(
            request.prefix, request.start, request.search, main_revision, _clamp_row_limit(request.limit)
        )

    def _list_key_changes(
        self, inspection: StoreInspection, request: pb.ChangesRequest
    ) -> Work[pb.ChangesResponse]:
        query = (
            request.key,
            self._clamp_to_current_revision(request.revision),
            _clamp_row_limit(request.limit),
        )
        if request.is_prefix:
            page = yield from inspection.prefix_changes(*query)
        else:
            page = inspection.key_changes(*query)
        for change in page.changes:
            change.time_ms = self._revision_times.write_time_ms(change.revision)
        return page

    def _measure_usage_by_prefix(
        self, inspection: StoreInspection, request: pb.UsageRequest
    ) -> Work[pb.UsageResponse]:
        return inspection.usage(
            request.prefix, min(request.depth or 1, USAGE_PREFIX_DEPTH_MAX), _clamp_row_limit(request.limit)
        )

    def _handle_revision_times(self, call: ServerCall, raw: bytes, request: pb.TimesRequest) -> None:
        if len(request.revisions) > REVISIONS_PER_REQUEST_MAX:
            raise RequestTooLargeError

        def on_authorized(caller: Caller | None) -> None:
            times = self._revision_times
            target_ms = request.time_ms if request.HasField("time_ms") else times.now_ms() - request.age_ms
            response = pb.TimesResponse(
                times_ms=map(times.write_time_ms, request.revisions),
                revision=times.revision_at(target_ms),
                oldest_time_ms=times.oldest_sample_time_ms,
            )
            call.reply(self._member.encode_header() + response.SerializeToString())

        respond_from_deferred(
            call, self._access.authorize_linearizable(call, check_authenticated), on_authorized
        )


def _clamp_row_limit(limit: int) -> int:
    return min(limit or RESULT_ROWS_DEFAULT, RESULT_ROWS_MAX)
