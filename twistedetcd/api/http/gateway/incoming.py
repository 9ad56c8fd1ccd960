"""Incremental parsing of JSON request bodies."""

from __future__ import annotations

import re
from collections.abc import Iterator

from google.protobuf.message import Message

from twistedetcd.api.calls import NULL_RECEIVER
from twistedetcd.api.http.gateway.call import JSONCall
from twistedetcd.api.http.gateway.mapping import MappingError, decode, parse_documents
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import Method

_JSON_WHITESPACE = b" \t\r\n"
_JSON_DELIMITER_PATTERN = re.compile(rb'["{}\[\]]|\\.', re.DOTALL)
"""Tokens that delimit JSON documents, and escape sequences to skip."""


class DocumentSplitter:
    """Splits a body into JSON documents in a single pass. ``buffer`` holds an incomplete document."""

    def __init__(self) -> None:
        self.buffer = bytearray()
        self._depth = 0
        self._in_string = False
        self._in_escape = False  # the previous chunk ended inside an escape sequence

    def split(self, data: bytes) -> Iterator[bytes]:
        """Yield the documents that a non-empty chunk completes, then any input that is not an object."""
        document_start = 0
        offset = int(self._in_escape)
        for delimiter in _JSON_DELIMITER_PATTERN.finditer(data, offset):
            token, offset = delimiter[0], delimiter.end()
            if self._in_string:
                self._in_string = token != b'"'
            elif not self._depth:
                if token != b"{" or data[document_start : delimiter.start()].strip(_JSON_WHITESPACE):
                    break
                document_start, self._depth = delimiter.start(), 1
            elif token == b'"':
                self._in_string = True
            elif token in b"{[":
                self._depth += 1
            elif token in b"}]":
                self._depth -= 1
                if not self._depth:
                    yield bytes(self.buffer + data[document_start:offset])
                    self.buffer.clear()
                    document_start = offset
        self._in_escape = data.endswith(b"\\") and offset < len(data)
        rest = data[document_start:]
        if self._depth:
            self.buffer += rest
        elif rest := rest.strip(_JSON_WHITESPACE):
            yield rest


class RequestBodyDecoder:
    """
    Decodes a JSON body into messages of class ``request_class`` and passes them to a gRPC method.

    The two limits bound a request's protobuf and JSON sizes.
    """

    def __init__(
        self,
        call: JSONCall,
        method: Method,
        request_class: type[Message],
        client_streaming: bool,
        message_bytes_max: int,
        document_bytes_max: int,
    ) -> None:
        self._call = call
        self._method = method
        self._request_class = request_class
        self._client_streaming = client_streaming
        self._message_bytes_max = message_bytes_max
        self._document_bytes_max = document_bytes_max
        self._document_splitter = DocumentSplitter()
        self._request_ended = False
        if client_streaming:
            assert method.stream is not None, "a client-streaming method needs a stream handler"
            call.receiver = method.stream(call)

    def data_received(self, data: bytes) -> int:
        """Process a body chunk and return the number of bytes still buffered."""
        if self._is_finished:
            return 0
        for document in self._document_splitter.split(data):
            self._handle_document(document)
            if self._is_finished:
                return 0
        buffered = len(self._document_splitter.buffer)
        if buffered > self._document_bytes_max:
            self._fail_resource_exhausted(
                f"grpc: received message larger than max ({buffered} vs. {self._document_bytes_max})"
            )
            return 0
        return buffered

    def half_closed(self) -> None:
        """Finish the body. Truncated JSON is invalid; an empty unary body is an empty request."""
        if not self._is_finished and (self._document_splitter.buffer or not self._client_streaming):
            self._handle_document(bytes(self._document_splitter.buffer) or b"{}")
        self._end_request()

    @property
    def _is_finished(self) -> bool:
        return self._request_ended or self._call.done

    def _handle_document(self, document: bytes) -> None:
        self._call.traffic.requests += 1
        self._call.traffic.received_bytes += len(document)
        request = self._request_class()
        try:
            decode(next(parse_documents(document)), request)
        except MappingError as error:
            if self._client_streaming:
                self._end_request()  # silently, as etcd's gateway does
            else:
                self._call.fail(Code.INVALID_ARGUMENT, str(error))
            return
        message = request.SerializeToString()
        if len(message) > self._message_bytes_max:
            self._fail_resource_exhausted(
                f"grpc: received message larger than max ({len(message)} vs. {self._message_bytes_max})"
            )
        elif self._client_streaming:
            (self._call.receiver or NULL_RECEIVER).message_received(message)
        else:
            self._request_ended = True
            self._serve_single_request(message)

    def _serve_single_request(self, message: bytes) -> None:
        """Serve a call that has one request."""
        if self._method.unary is not None:
            self._method.unary(self._call, message)
            return
        assert self._method.stream is not None, "a method needs a unary or a stream handler"
        self._call.receiver = receiver = self._method.stream(self._call)
        if not self._call.done:
            receiver.message_received(message)
        if not self._call.done:
            receiver.half_closed()

    def _end_request(self) -> None:
        if not self._is_finished:
            self._request_ended = True
            self._document_splitter.buffer.clear()
            (self._call.receiver or NULL_RECEIVER).half_closed()

    def _fail_resource_exhausted(self, reason: str) -> None:
        self._call.break_off(Code.RESOURCE_EXHAUSTED, reason)
