"""The in-process client of `EtcdService`."""

from typing import Any
from unittest import mock

from twisted.internet.defer import inlineCallbacks

from tests.service.support import (
    ServiceCase,
)
from tests.tiers import extended
from twistedetcd.errors import (
    NoLeaderError,
    PermissionDeniedError,
)
from twistedetcd.pb.rpc_pb2 import (
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
)


class ClientTests(ServiceCase):
    """The client of an application that embeds a member."""

    @extended
    @inlineCallbacks
    def test_in_process_client_has_its_users_permissions_without_a_password(self) -> Any:
        etcd = yield self.started()
        yield etcd.client.put(b"greeting", b"hello")
        record = yield etcd.client.get(b"greeting")
        self.assertEqual(b"hello", record.value)
        call = etcd.client.channel.call
        yield call("/etcdserverpb.Auth/RoleAdd", AuthRoleAddRequest(name="root"))
        for name in ("root", "ann"):
            yield call("/etcdserverpb.Auth/UserAdd", AuthUserAddRequest(name=name, password="x"))
        yield call("/etcdserverpb.Auth/UserGrantRole", AuthUserGrantRoleRequest(user="root", role="root"))
        yield call("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest())
        yield etcd.client.put(b"greeting", b"hello, root")
        yield self.assertFailure(etcd.client_of("ann").get(b"greeting"), PermissionDeniedError)

    async def test_in_process_watch_is_not_created_without_a_leader(self) -> None:
        etcd = await self.started()
        with mock.patch.object(etcd.member, "require_leader", side_effect=NoLeaderError):
            begun = etcd.client.watch("a").begun
            self.assertNoResult(begun)
        await begun
