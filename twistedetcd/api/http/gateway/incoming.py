"""Incremental parsing of JSON request bodies."""

from __future__ import annotations

import re
from collections.abc import Iterator

from google.protobuf.message import Message

from twistedetcd.api.calls import NULL_RECEIVER
from twistedetcd.api.http.gateway.call import JSONCall
from twistedetcd.api.http.gateway.mapping import MappingError, decode, documents
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import Method

_SPACE = b" \t\r\n"
_MARKS = re.compile(rb'["{}\[\]]|\\.', re.DOTALL)
"""Tokens that delimit JSON documents, and escape sequences to skip."""


class Documents:
    """Splits a body into JSON documents in a single pass. ``held`` buffers an incomplete document."""

    def __init__(self) -> None:
        self.held = bytearray()
        self._depth = 0
        self._in_text = False
        self._escapes = False  # the previous chunk ended inside an escape sequence

    def cut(self, data: bytes) -> Iterator[bytes]:
        """Yield the documents that a non-empty chunk completes, then any input that is not an object."""
        begin = 0
        at = int(self._escapes)
        for mark in _MARKS.finditer(data, at):
            token, at = mark[0], mark.end()
            if self._in_text:
                self._in_text = token != b'"'
            elif not self._depth:
                if token != b"{" or data[begin : mark.start()].strip(_SPACE):
                    break
                begin, self._depth = mark.start(), 1
            elif token == b'"':
                self._in_text = True
            elif token in b"{[":
                self._depth += 1
            elif token in b"}]":
                self._depth -= 1
                if not self._depth:
                    yield bytes(self.held + data[begin:at])
                    self.held.clear()
                    begin = at
        self._escapes = data.endswith(b"\\") and at < len(data)
        rest = data[begin:]
        if self._depth:
            self.held += rest
        elif rest := rest.strip(_SPACE):
            yield rest


class Incoming:
    """
    Decodes a JSON body into messages of class ``kind`` and passes them to a gRPC method.

    ``many`` selects client streaming. The two limits bound a request's protobuf and JSON sizes.
    """

    def __init__(
        self,
        call: JSONCall,
        method: Method,
        kind: type[Message],
        many: bool,
        message_bytes_max: int,
        document_bytes_max: int,
    ) -> None:
        self._call = call
        self._method = method
        self._kind = kind
        self._many = many
        self._message_bytes_max = message_bytes_max
        self._document_bytes_max = document_bytes_max
        self._documents = Documents()
        self._ended = False
        if many:
            assert method.stream is not None, "a client-streaming method needs a stream handler"
            call.receiver = method.stream(call)

    def data_received(self, data: bytes) -> int:
        """Process a body chunk and return the number of bytes still buffered."""
        if self._is_over:
            return 0
        for document in self._documents.cut(data):
            self._take(document)
            if self._is_over:
                return 0
        held = len(self._documents.held)
        if held > self._document_bytes_max:
            self._refuse(f"grpc: received message larger than max ({held} vs. {self._document_bytes_max})")
            return 0
        return held

    def half_closed(self) -> None:
        """Finish the body. Truncated JSON is invalid; an empty unary body is an empty request."""
        if not self._is_over and (self._documents.held or not self._many):
            self._take(bytes(self._documents.held) or b"{}")
        self._end()

    @property
    def _is_over(self) -> bool:
        return self._ended or self._call.done

    def _take(self, document: bytes) -> None:
        self._call.traffic.requests += 1
        self._call.traffic.received_bytes += len(document)
        request = self._kind()
        try:
            decode(next(documents(document)), request)
        except MappingError as error:
            if self._many:
                self._end()  # silently, as etcd's gateway does
            else:
                self._call.fail(Code.INVALID_ARGUMENT, str(error))
            return
        message = request.SerializeToString()
        if len(message) > self._message_bytes_max:
            self._refuse(
                f"grpc: received message larger than max ({len(message)} vs. {self._message_bytes_max})"
            )
        elif self._many:
            (self._call.receiver or NULL_RECEIVER).message_received(message)
        else:
            self._ended = True
            self._serve(message)

    def _serve(self, message: bytes) -> None:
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

    def _end(self) -> None:
        if not self._is_over:
            self._ended = True
            self._documents.held.clear()
            (self._call.receiver or NULL_RECEIVER).half_closed()

    def _refuse(self, reason: str) -> None:
        self._call.break_off(Code.RESOURCE_EXHAUSTED, reason)
