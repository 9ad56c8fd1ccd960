"""The order of the steps of ``--root-password-file``."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply import request as kinds
from twistedetcd.pb.auth_pb2 import User, UserAddOptions
from twistedetcd.server.root_password import next_step


class StepTests(SynchronousTestCase):
    def test_authentication_is_enabled_only_once_root_has_the_password_and_the_role(self) -> None:
        without_password = User(roles=["root"], options=UserAddOptions(no_password=True))
        for root, is_password_set, expected in (
            (None, False, kinds.AUTH_USER_ADD),
            (None, True, kinds.AUTH_USER_ADD),
            (without_password, False, kinds.AUTH_USER_DELETE),
            (without_password, True, kinds.AUTH_USER_DELETE),
            (User(), False, kinds.AUTH_USER_CHANGE_PASSWORD),
            (User(roles=["root"]), False, kinds.AUTH_USER_CHANGE_PASSWORD),
            (User(roles=["other"]), True, kinds.AUTH_USER_GRANT_ROLE),
            (User(roles=["root"]), True, kinds.AUTH_ENABLE),
        ):
            self.assertEqual(expected, next_step(root, "hash", is_password_set)[0], (root, is_password_set))
