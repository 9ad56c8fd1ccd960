"""The requests of a call, read from JSON that may come bit by bit."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message

from twistedetcd.api.http.gateway.mapping import MappingError, decode, documents
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import Method

_SPACE = b" \t\r\n"
_MARKS = re.compile(rb'["{}\[\]]|\\.', re.DOTALL)
"""What decides where a document ends; after a backslash, a quotation mark does not."""


class Documents:
    """
    Cuts a body into its JSON documents.  Each byte is looked at once, in however small pieces they come.

    Attributes:
        held: The beginning of a document whose end has not come.
    """

    def __init__(self) -> None:
        self.held = bytearray()
        self._depth = 0
        self._in_text = False
        self._escapes = False  # the last byte was a backslash, and says what the next one means

    def cut(self, data: bytes) -> Iterator[bytes]:
        """Take a piece, not an empty one; return the documents that end in it, and last what begins none."""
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
    Hands the requests of a call to its method.

    Args:
        call: The call.
        method: What serves it.
        kind: The class of its requests.
        many: Whether they are any number, and not one.
        message_bytes_max: The longest request, as protobuf has it.
        document_bytes_max: The longest as JSON.
    """

    def __init__(
        self,
        call: Any,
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
            assert method.stream is not None, "several requests are a stream"
            call.receiver = method.stream(call)

    def data_received(self, data: bytes) -> int:
        """Take a piece of the body; returns how many bytes are kept until more comes."""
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
        """Handle the end of the body: what breaks off is wrong, and no request at all is an empty one."""
        if not self._is_over and (self._documents.held or not self._many):
            self._take(bytes(self._documents.held) or b"{}")
        self._end()

    @property
    def _is_over(self) -> bool:
        return self._ended or self._call.done

    def _take(self, document: bytes) -> None:
        request = self._kind()
        try:
            decode(next(documents(document)), request)
        except MappingError as error:
            if self._many:
                self._end()  # as with etcd's, which tells nobody
            else:
                self._call.fail(Code.INVALID_ARGUMENT, str(error))
            return
        message = request.SerializeToString()
        if len(message) > self._message_bytes_max:
            self._refuse(
                f"grpc: received message larger than max ({len(message)} vs. {self._message_bytes_max})"
            )
        elif self._many:
            self._call.receiver.message_received(message)
        else:
            self._ended = True
            self._serve(message)

    def _serve(self, message: bytes) -> None:
        """Serve a call that has one request."""
        if self._method.unary is not None:
            self._method.unary(self._call, message)
            return
        assert self._method.stream is not None, "a method is one of the two"
        self._call.receiver = receiver = self._method.stream(self._call)
        if not self._call.done:
            receiver.message_received(message)
        if not self._call.done:
            receiver.half_closed()

    def _end(self) -> None:
        if not self._is_over:
            self._ended = True
            self._documents.held.clear()
            self._call.receiver.half_closed()

    def _refuse(self, reason: str) -> None:
        self._call.break_off(Code.RESOURCE_EXHAUSTED, reason)
