"""Clusters of twistedetcd and Go etcd processes. A member whose name starts with ``go`` runs etcd."""

import json
import subprocess
from contextlib import suppress
from urllib.request import urlopen

import grpc

from tests.interop.clusters import Members
from tests.interop.servers import ENVIRONMENT, reference_etcd, script, wait_until
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.services import METHODS

PASSWORD = "secret"
_PATHS = {method.request: path for path, method in METHODS.items() if not path.endswith("RangeStream")}


def send(channel, request, token="", seconds=10.0):
    """Call the RPC that takes this type of request, and return its first response."""
    path = _PATHS[type(request)]
    stub = channel.unary_unary(path, type(request).SerializeToString, METHODS[path].response.FromString)
    return stub(request, timeout=seconds, metadata=[("token", token)] if token else [])


def eventually(action, what):
    """Repeat an action until it returns something true without an RPC error."""
    results = []

    def succeeded():
        try:
            results.append(action())
        except grpc.RpcError as error:
            results.append(error.details())
            return False
        return bool(results[-1])

    try:
        wait_until(succeeded, what, seconds_max=60)
    except AssertionError as error:
        raise AssertionError(f"{error} {results[-1]}") from None
    return results[-1]


class MixedMembers(Members):
    """A mixed cluster with mutual peer TLS. ``program`` is the command of the twistedetcd members."""

    def __init__(self, *arguments, program=(), **options):
        self.has_users = False
        self._ours = program or [script("twistedetcd")]
        super().__init__(*arguments, **options)

    def make(self, name, *flags):
        self._program = [reference_etcd()] if name.startswith("go") else self._ours
        return super().make(name, *flags)

    def token(self, name, user="root"):
        if not self.has_users:
            return ""
        return send(self[name].channel, pb.AuthenticateRequest(name=user, password=PASSWORD), seconds=3).token

    def root(self, name, request):
        """Send a request to a member as root."""
        return send(self[name].channel, request, self.token(name))

    def status(self, name):
        return self.root(name, pb.StatusRequest())

    def lead(self, name):
        """Transfer leadership to a member."""

        def leads():
            status = self.status(name)
            if status.leader != status.header.member_id:
                self.root(self.leader(), pb.MoveLeaderRequest(targetID=status.header.member_id))
            return status.leader == status.header.member_id

        eventually(leads, f"{name} to lead")

    def get(self, name, path):
        with urlopen(f"http://{self[name].endpoint}{path}", timeout=10) as response:
            return response.read().decode()

    def wait_for_version(self):
        """Wait until all members have the cluster version that their programs allow."""

        def agreed():
            with suppress(OSError):
                versions = [json.loads(self.get(name, "/version")) for name in self.live]
                lowest = min(one["etcdserver"][:3] for one in versions)
                return all(one["etcdcluster"].startswith(lowest) for one in versions)

        wait_until(agreed, "the cluster version")

    def preflight(self, name, *flags):
        """Run ``check migration``; return its exit status and output."""
        command = [script("twistedetcdctl"), f"--endpoints={self[name].endpoint}", "check", "migration"]
        user = [f"--user=root:{PASSWORD}"] if self.has_users else []
        done = subprocess.run([*command, *user, *flags], capture_output=True, text=True, env=ENVIRONMENT)
        return done.returncode, done.stdout + done.stderr

    def assert_running(self):
        for name in self.live:
            server = self[name]
            assert server.process.poll() is None, f"{name} crashed: {server.log.read_text()[-4000:]}"
            _, traceback, rest = server.log.read_text().partition("Traceback")
            assert not traceback, f"{name} logged an exception: {rest[:4000]}"

    def assert_identical(self):
        """Check that the members of an idle cluster have the same keys, leases and roles."""

        def state(name):
            revision = self.root(name, pb.AuthStatusRequest()).authRevision  # also catches up
            hashed = self.root(name, pb.HashKVRequest())
            # Only etcd 3.5 does not list the implicit permission of the root role.
            names = set(self.root(name, pb.AuthRoleListRequest()).roles) - {"root"}
            roles = {role: list(self.root(name, pb.AuthRoleGetRequest(role=role)).perm) for role in names}
            leases = sorted(lease.ID for lease in self.root(name, pb.LeaseLeasesRequest()).leases)
            return hashed.header.revision, hashed.compact_revision, hashed.hash, revision, roles, leases

        self.assert_running()
        states = eventually(lambda: {name: state(name) for name in self.live}, "the members' states")
        assert all(one == states[self.live[0]] for one in states.values()), states


class TwoPrograms(MixedMembers):
    """A member whose name starts with ``other`` runs ``other_program``."""

    def __init__(self, directory, names, other_program, **options):
        self._other_program = other_program
        super().__init__(directory, names, **options)

    def make(self, name, *flags):
        self._ours = self._other_program if name.startswith("other") else [script("twistedetcd")]
        return super().make(name, *flags)
