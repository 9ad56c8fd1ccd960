"""
A shared-notes web application.  Open http://127.0.0.1:8080 in two windows and add a note in one of them.

    python examples/web.py [PORT]

The application embeds a member, so it needs no separate server; its data directory is ``notes.etcd``.  Each
window receives the existing notes, and then every change, as server-sent events.
"""

import json
import sys
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ServerEndpoint
from twisted.internet.task import react
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from twistedetcd.client.client import EtcdClient
from twistedetcd.client.txn import prefix
from twistedetcd.config import parse
from twistedetcd.errors import StoppedError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.service import EtcdService

NOTES = b"notes/"
PAGE = b"""<!doctype html><title>Notes</title>
<form>
    <input name=name placeholder=name required> <input name=text placeholder=text> <button>Put</button>
</form>
<dl></dl>
<script>
const list = document.querySelector("dl"), form = document.querySelector("form"), notes = {};
form.onsubmit = event => {
    event.preventDefault();
    fetch("/notes/" + encodeURIComponent(form.name.value), {method: "PUT", body: form.text.value});
};
new EventSource("/changes").onmessage = event => {
    const {name, text} = JSON.parse(event.data);
    if (text === null) delete notes[name]; else notes[name] = text;
    list.replaceChildren(...Object.entries(notes).flatMap(([name, text]) =>
        [["dt", name], ["dd", text]].map(([tag, words]) => {
            const item = document.createElement(tag);
            item.textContent = words;
            return item;
        })));
};
</script>"""


class Page(Resource):
    """The root resource, which serves the HTML page and has the children ``/notes`` and ``/changes``."""

    def __init__(self, client: EtcdClient) -> None:
        super().__init__()
        self.putChild(b"", self)
        self.putChild(b"notes", Notes(client))
        self.putChild(b"changes", Changes(client))

    def render_GET(self, request: Any) -> bytes:
        return PAGE


class Notes(Resource):
    """``/notes/NAME``: PUT stores a note and DELETE removes it."""

    isLeaf = True

    def __init__(self, client: EtcdClient) -> None:
        super().__init__()
        self._client = client

    def render_PUT(self, request: Any) -> int:
        return self._respond(request, self._client.put(self._key(request), request.content.read()))

    def render_DELETE(self, request: Any) -> int:
        return self._respond(request, self._client.delete(self._key(request)))

    def _key(self, request: Any) -> bytes:
        return NOTES + b"/".join(request.postpath)

    def _respond(self, request: Any, change: Deferred[int]) -> int:
        change.addCallbacks(lambda _: request.finish(), request.processingFailed)
        return NOT_DONE_YET


class Changes(Resource):
    """``/changes``: streams the existing notes and all later changes as server-sent events."""

    isLeaf = True

    def __init__(self, client: EtcdClient) -> None:
        super().__init__()
        self._client = client

    def render_GET(self, request: Any) -> int:
        request.setHeader(b"Content-Type", b"text/event-stream")
        mirror = self._client.mirror(*prefix(NOTES))
        request.notifyFinish().addErrback(lambda _: mirror.cancel())

        async def stream_events() -> None:
            """Write events until the browser disconnects or the member stops."""
            async for event in mirror:
                name = event.kv.key.removeprefix(NOTES).decode(errors="replace")
                text = event.kv.value.decode(errors="replace") if event.type == Event.PUT else None
                request.write(b"data: %b\n\n" % json.dumps({"name": name, "text": text}).encode())

        Deferred.fromCoroutine(stream_events()).addErrback(lambda failure: failure.trap(StoppedError))
        return NOT_DONE_YET


async def main(reactor: Any, port: str = "8080") -> None:
    """Start the embedded member, then the web server."""
    flags = ["--data-dir=notes.etcd", "--peer-transport=none", "--quota-auto-compact=5m"]
    flags += ["--listen-client-urls=unix://notes.sock", "--advertise-client-urls=unix://notes.sock"]
    etcd = EtcdService(parse(flags, {}, open), reactor)
    reactor.addSystemEventTrigger("before", "shutdown", etcd.stopService)
    etcd.startService()
    await etcd.ready
    listening = await TCP4ServerEndpoint(reactor, int(port), interface="127.0.0.1").listen(
        Site(Page(etcd.client))
    )
    print(f"http://127.0.0.1:{listening.getHost().port}", flush=True)
    await Deferred()


if __name__ == "__main__":
    react(main, sys.argv[1:])
