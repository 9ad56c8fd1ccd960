"""Three real members as in production, with mutual TLS on both ports and with users."""

import re
import resource
import ssl
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import grpc

from tests.interop.application import APPLICATION, WITH_PAGE
from tests.interop.clusters import PUT, RANGE, Members
from tests.interop.fork_server import ROOT
from tests.interop.releases import unpack_release
from tests.interop.servers import CALL_SECONDS_MAX, Server, open_channel, reference_etcd, wait_until
from tests.interop.upgrading import AUTH
from twistedetcd.pb import rpc_pb2 as pb

CHECKOUT, ETCD = "checkout", "etcd"
EMBEDDED = "embedded"
"""This checkout, in an application that serves a page on the client port."""
FULL_DISK_FILE_BYTES = 1_000_000
"""No file grows beyond this on a full disk, which leaves space for the log."""
USER, PASSWORD = "application", "example"


def find_program(server: str, directory: Path) -> Sequence[str]:
    """
    Return the ``program`` for `Members`.

    Args:
        server: `CHECKOUT`, `EMBEDDED`, `ETCD`, a released version, or a git revision.
        directory: Where to unpack the source of the last two; must not exist.
    """
    if server == CHECKOUT:
        return ()
    if server == EMBEDDED:
        return (*APPLICATION, WITH_PAGE)
    if server == ETCD:
        return [reference_etcd()]
    source = str(find_source(server, directory))
    code = f"import sys; sys.path.insert(0, {source!r}); from twistedetcd.tap import main; main()"
    return [sys.executable, "-c", code]


def find_source(server: str, directory: Path) -> Path:
    """Return the source tree of a server other than `ETCD`.  The arguments are those of `find_program`."""
    if server == CHECKOUT:
        return ROOT
    return unpack_release(directory.absolute(), server)


class SecureCluster(Members):
    """`Members` whose own calls are root's, and whose clients are `USER`, who may read and write any key."""

    def __init__(self, directory: str, **options) -> None:
        super().__init__(directory, client_tls=True, **options)
        self._user_credentials = self._issue_credentials(USER)
        self._https = ssl.create_default_context(cafile=self.authority.ca_file)
        # The JSON API rejects a certificate with a common name.
        self._https.load_cert_chain(*self.authority.issue("anonymous", cn=""))

    def make(self, name: str, *flags: str) -> Server:
        server = super().make(name, *flags)
        server.credentials = self._issue_credentials("root")
        return server

    def _issue_credentials(self, user: str) -> grpc.ChannelCredentials:
        cert_file, key_file = self.authority.issue(user)
        files = self.authority.ca_file, key_file, cert_file
        return grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))

    def start(self, *names: str) -> None:
        self.check_no_divergence()  # A start replaces the member's log.
        super().start(*names)

    def check_no_divergence(self) -> None:
        """Check that no member has logged a ``divergence`` warning."""
        for name, server in self.servers.items():
            if server.log.exists():
                for line in server.log.read_text(errors="replace").splitlines():
                    assert '"warning-kind":"divergence"' not in line, f"{name} logged {line}"

    def bootstrap(self) -> None:
        """Start the members, and enable authentication."""
        self.start()
        # Until then, a member cannot know that its peers support users.
        wait_until(
            lambda: all('"etcdcluster":"3.' in self.get(name, "/version") for name in self.live),
            "the members to agree on a version",
        )
        leader = self.leader()
        self.add_user(leader, "root")
        self.add_user(leader, USER)
        self[leader].call(AUTH + "AuthEnable", pb.AuthEnableRequest())
        self.wait_until_serving()

    def add_user(self, through: str, user: str) -> None:
        """Add a user, with a role of the same name that may read and write any key."""
        permission = {"permType": "READWRITE", "key": b"\0", "range_end": b"\0"}
        call = self[through].call
        call(AUTH + "RoleAdd", pb.AuthRoleAddRequest(name=user))
        call(AUTH + "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=user, perm=permission))
        call(AUTH + "UserAdd", pb.AuthUserAddRequest(name=user, password=PASSWORD))
        call(AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role=user))

    def wait_until_serving(self, *names: str) -> None:
        """Wait until these members, or all live ones, have a leader, and have applied what is committed."""

        def all_serve() -> bool:
            try:
                for name in names or self.live:
                    self[name].call(RANGE, pb.RangeRequest(key=b"absent"))
            except grpc.RpcError:
                return False
            return True

        wait_until(all_serve, "each member to serve a linearizable read")

    def fill_disk(self, name: str) -> None:
        """Fail a member's file writes, and wait until it looks dead and the others serve without it."""
        resource.prlimit(self[name].process.pid, resource.RLIMIT_FSIZE, (FULL_DISK_FILE_BYTES,) * 2)
        with suppress(grpc.RpcError):  # The member fails before it can respond.
            self[name].call(PUT, pb.PutRequest(key=b"filler", value=bytes(FULL_DISK_FILE_BYTES)))
        wait_until(lambda: not self.is_alive(name), f"{name} to look dead")
        self.wait_until_serving(*(other for other in self.live if other != name))

    def is_alive(self, name: str) -> bool:
        """Return whether a member passes its liveness probe."""
        try:
            return self.get(name, "/livez") == "ok\n"
        except OSError, HTTPException:
            return False

    def open_channel(self, name: str) -> grpc.Channel:
        """Return a new gRPC connection of `USER` to a member.  It retries no call."""
        return open_channel(self[name].endpoint, credentials=self._user_credentials)

    def open_https(self, name: str, seconds_max: float = CALL_SECONDS_MAX) -> HTTPSConnection:
        """Return a new HTTP/1.1 connection to a member.  JSON calls need a token."""
        return HTTPSConnection(self[name].endpoint, timeout=seconds_max, context=self._https)

    def get(self, name: str, path: str) -> str:
        """Return the body of a member's HTTP endpoint."""
        with closing(self.open_https(name)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def metric(self, name: str, metric: str) -> float:
        """Return a member's metric that has no labels."""
        [value] = re.findall(rf"^{metric} (\S+)$", self.get(name, "/metrics"), re.M)
        return float(value)
