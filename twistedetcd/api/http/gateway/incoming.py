"""Incremental parsing of JSON request bodies."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import GeneratorType
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedetcd.api.calls import NULL_RECEIVER
from twistedetcd.api.http.gateway.call import JSONCall
from twistedetcd.api.http.gateway.mapping import JSONMappingError, decode, parse_json_document
from twistedetcd.api.large_requests import LargeRequests
from twistedetcd.errors import Code, EtcdError
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.http1.request import BODY_SLICE_BYTES
from twistedetcd.util.logger import Logger
from twistedetcd.util.work import Work, begin

_JSON_WHITESPACE = b" \t\r\n"
_JSON_DELIMITER_PATTERN = re.compile(rb'["{}\[\]]|\\.', re.DOTALL)
"""Tokens that delimit JSON documents, and escape sequences to skip."""

_log = Logger()


class JSONDocumentSplitter:
    """Splits a body into JSON documents in a single pass. ``buffer`` holds an incomplete document."""

    def __init__(self) -> None:
        self.buffer = bytearray()
        self._nesting_depth = 0
        self._is_in_string = False
        self._is_in_escape_sequence = False  # the previous chunk ended inside an escape sequence

    def split(self, data: bytes) -> Iterator[bytes]:
        """Yield the documents that a chunk completes, then any input that is not an object."""
        if not data:
            return  # it does not end an escape sequence
        document_start = 0
        offset = int(self._is_in_escape_sequence)
        for delimiter in _JSON_DELIMITER_PATTERN.finditer(data, offset):
            token, offset = delimiter[0], delimiter.end()
            if self._is_in_string:
                self._is_in_string = token != b'"'
            elif not self._nesting_depth:
                if token != b"{" or data[document_start : delimiter.start()].strip(_JSON_WHITESPACE):
                    break
                document_start, self._nesting_depth = delimiter.start(), 1
            elif token == b'"':
                self._is_in_string = True
            elif token in b"{[":
                self._nesting_depth += 1
            elif token in b"}]":
                self._nesting_depth -= 1
                if not self._nesting_depth:
                    yield bytes(self.buffer + data[document_start:offset])
                    self.buffer.clear()
                    document_start = offset
        self._is_in_escape_sequence = data.endswith(b"\\") and offset < len(data)
        rest = data[document_start:]
        if self._nesting_depth:
            self.buffer += rest
        elif rest := rest.strip(_JSON_WHITESPACE):
            yield rest


@dataclass(frozen=True, slots=True)
class RequestLimits:
    """The bounds on a request's protobuf and JSON sizes, and where a large request is decoded."""

    message_bytes_max: int
    document_bytes_max: int
    large_requests: LargeRequests
    continue_stream_message: Callable[[Work[Any]], Deferred[Any]]


class RequestBodyDecoder:
    """
    Decodes a JSON body into messages of class ``request_class`` and passes them to a gRPC method.

    ``is_body_complete`` says that the whole body will arrive as one chunk.
    """

    def __init__(
        self,
        call: JSONCall,
        method: Method,
        request_class: type[Message],
        client_streaming: bool,
        limits: RequestLimits,
        is_body_complete: bool,
    ) -> None:
        self._json_call = call
        self._grpc_method = method
        self._request_message_class = request_class
        self._is_client_streaming = client_streaming
        self._message_bytes_max = limits.message_bytes_max
        self._document_bytes_max = limits.document_bytes_max
        self._large_requests = limits.large_requests
        self._continue_stream_message = limits.continue_stream_message
        self._is_body_complete = is_body_complete
        self._documents_behind: list[bytes] | None = None
        """
        While a stream's message is being decoded, the documents that follow it in the same slice of the body.

        The HTTP request holds back the later slices, and the half-close.
        """
        self._document_splitter = JSONDocumentSplitter()
        self._has_request_ended = False
        if client_streaming:
            assert method.stream is not None, "a client-streaming method needs a stream handler"
            call.count_start()
            call.open_stream(method.stream)

    def data_received(self, data: bytes) -> int:
        """Process a body chunk and return the number of bytes still buffered."""
        if self._is_request_or_call_ended:
            return 0
        if self._is_body_complete and len(data) > BODY_SLICE_BYTES and data.lstrip(_JSON_WHITESPACE):
            # The parser finds the end of the document too, and unlike the splitter it works in slices.
            self._deliver_json_document(data)
            return 0
        for document in self._document_splitter.split(data):
            self._deliver_json_document(document)
            if self._is_request_or_call_ended:
                return 0
        buffered = len(self._document_splitter.buffer)
        if buffered > self._document_bytes_max:
            self._fail_too_large(buffered, self._document_bytes_max)
            return 0
        return buffered

    def half_closed(self) -> None:
        """Finish the body. Truncated JSON is invalid; an empty unary body is an empty request."""
        # An invalid message only ends a stream, so its error is not needed.
        if not (self._is_request_or_call_ended or self._is_client_streaming):
            self._deliver_json_document(bytes(self._document_splitter.buffer) or b"{}")
        self._end_request_stream()

    @property
    def _is_request_or_call_ended(self) -> bool:
        return self._has_request_ended or self._json_call.done

    def _deliver_json_document(self, document: bytes) -> None:
        if self._documents_behind is not None:
            self._documents_behind.append(document)
            return
        self._json_call.traffic.requests += 1
        self._json_call.traffic.received_bytes += len(document)
        decoding = self._convert_to_protobuf(document)
        if not self._is_client_streaming:
            self._has_request_ended = True
            self._large_requests.prepare(self._json_call, len(document), decoding, self._deliver_message)
            return
        message: Any = begin(decoding)
        if not isinstance(message, GeneratorType):
            self._deliver_message(message)
            return
        self._documents_behind = []
        decoded = self._continue_stream_message(decoding)
        self._json_call.hold_requests(decoded, len(document))
        decoded.addCallback(self._on_stream_message_decoded).addErrback(self._on_stream_decoding_failed)

    def _on_stream_message_decoded(self, message: bytes | JSONMappingError) -> None:
        documents = self._documents_behind or ()
        self._documents_behind = None
        self._deliver_message(message)
        for document in documents:
            if self._is_request_or_call_ended:
                return
            self._deliver_json_document(document)

    def _on_stream_decoding_failed(self, failure: Failure) -> None:
        error = failure.value
        if isinstance(error, EtcdError):
            self._json_call.break_off(error.code, error.message)
        elif not isinstance(error, CancelledError):  # else the call has ended
            _log.failure("request handler failed unexpectedly", failure)
            self._json_call.break_off(Code.INTERNAL, "internal error")

    def _convert_to_protobuf(self, document: bytes) -> Work[bytes | JSONMappingError]:
        request = self._request_message_class()
        try:
            yield from decode((yield from parse_json_document(document)), request)
        except JSONMappingError as error:
            return error.with_traceback(None)  # its frames hold the document
        return request.SerializeToString()

    def _deliver_message(self, message: bytes | JSONMappingError) -> None:
        if isinstance(message, JSONMappingError):
            if self._is_client_streaming:
                self._end_request_stream()  # silently, as etcd's gateway does
            else:
                self._json_call.fail(Code.INVALID_ARGUMENT, str(message))
            return
        if self._is_client_streaming:
            self._json_call.request.calls.received += 1
        else:
            self._json_call.count_start()
        if len(message) > self._message_bytes_max:
            self._fail_too_large(len(message), self._message_bytes_max)
            return
        self._json_call.counters.received_bytes += len(message)
        if self._is_client_streaming:
            (self._json_call.receiver or NULL_RECEIVER).message_received(message)
        else:
            self._serve_single_request(message)

    def _serve_single_request(self, message: bytes) -> None:
        """Serve a call that has one request."""
        if self._grpc_method.unary is not None:
            self._json_call.request_bytes = len(message)
            self._grpc_method.unary(self._json_call, message)
            return
        assert self._grpc_method.stream is not None, "a method needs a unary or a stream handler"
        receiver = self._json_call.open_stream(self._grpc_method.stream)
        if not self._json_call.done:
            receiver.message_received(message)
        if not self._json_call.done:
            receiver.half_closed()

    def _end_request_stream(self) -> None:
        if not self._is_request_or_call_ended:
            self._has_request_ended = True
            self._document_splitter.buffer.clear()
            (self._json_call.receiver or NULL_RECEIVER).half_closed()

    def _fail_too_large(self, size_bytes: int, bytes_max: int) -> None:
        reason = f"grpc: received message larger than max ({size_bytes} vs. {bytes_max})"
        self._json_call.break_off(Code.RESOURCE_EXHAUSTED, reason)
