"""The web console: static files that call the JSON gateway with the user's own login."""

from importlib.resources import files

from twisted.web.http import Request

from twistedetcd.api.http.cors import OriginPolicy
from twistedetcd.api.http.page import Page
from twistedetcd.server.member import EtcdServer

_CONTENT_TYPE_BY_EXTENSION = {
    "html": b"text/html",
    "css": b"text/css",
    "js": b"text/javascript",
    "svg": b"image/svg+xml",
}
_RESPONSE_HEADERS = {
    # With Trusted Types required and no policy allowed, the browser refuses to parse any string as markup.
    b"Content-Security-Policy": b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    b"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'; trusted-types 'none'",
    b"X-Frame-Options": b"DENY",
    b"X-Content-Type-Options": b"nosniff",
    b"Referrer-Policy": b"no-referrer",
    b"Cache-Control": b"no-cache",
}


class WebConsolePage(Page):
    """Serves the console's files from memory, so that a request path never reaches the file system."""

    path = b"/console"
    methods = (b"GET", b"HEAD")
    # A browser requests scripts with an Origin.  They must load, so that a refused console can say why.
    checks_origin = False

    def __init__(self, member: EtcdServer, origin_policy: OriginPolicy) -> None:
        super().__init__(member)
        self.origin_policy = origin_policy
        self._assets_by_path = {
            b"/console/" + file.name.encode(): (kind, file.read_bytes())
            for file in (files(__name__) / "static").iterdir()
            if (kind := _CONTENT_TYPE_BY_EXTENSION.get(file.name.rpartition(".")[2]))
        }
        self._assets_by_path[b"/console/"] = self._assets_by_path[b"/console/index.html"]

    def serves(self, path: bytes) -> bool:
        return path == self.path or path in self._assets_by_path

    def get(self, request: Request) -> bytes:
        if request.path == self.path:
            request.redirect(b"console/")
            return b""
        kind, body = self._assets_by_path[request.path]
        for name, value in _RESPONSE_HEADERS.items():
            request.setHeader(name, value)
        request.setHeader(b"Content-Type", kind + b"; charset=utf-8")
        request.setHeader(b"Content-Length", b"%d" % len(body))
        return body
