"""Passwords and their hashes."""

from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import bcrypt
from twisted.internet.defer import execute
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Writer
from twistedetcd.api.security.passwords import Passwords, is_too_late
from twistedetcd.errors import Code, TimeoutError, TooManyRequestsError

HASH_SECONDS = 0.07
HASHED = b"the hash of secret"


class SaltTests(SynchronousTestCase):
    """Salts come from the injected source of randomness."""

    def hash(self, seed: int) -> bytes:
        """Hash and verify a password with a seeded random generator."""
        passwords = Passwords(execute, 4, Random(seed).randrange)
        hashed: bytes = self.successResultOf(passwords.hash("secret", Mock(done=False, deadline=None)))
        self.assertTrue(
            self.successResultOf(passwords.matches("secret", hashed, Mock(done=False, deadline=None)))
        )
        self.assertFalse(
            self.successResultOf(passwords.matches("public", hashed, Mock(done=False, deadline=None)))
        )
        return hashed

    def test_password_hash_is_reproducible_from_the_random_seed(self) -> None:
        """A simulation must be replayable."""
        hashed = self.hash(1)
        self.assertRegex(hashed, rb"^\$2a\$04\$[./A-Za-z0-9]{53}$")
        self.assertEqual(hashed, self.hash(1))
        self.assertNotEqual(hashed, self.hash(2))


class LateLoginTests(SynchronousTestCase):
    """One thread checks passwords, and each hash advances the clock."""

    def setUp(self):
        self.clock = Clock()
        self.thread = Writer()
        self.thread.holding = True
        self.hash_seconds = HASH_SECONDS
        self.patch(bcrypt, "hashpw", lambda password, salt: self.clock.advance(self.hash_seconds))
        self.patch(bcrypt, "checkpw", self.check)
        self.passwords = Passwords(self.thread, now=self.clock.seconds)
        self.outcomes = []

    def check(self, password, hashed):
        if hashed != HASHED:
            raise ValueError("Invalid salt")
        self.clock.advance(self.hash_seconds)
        return password == b"secret"

    def log_in(self, timeout_seconds, password="secret", hashed=HASHED, token_seconds=0.0):
        call = SimpleNamespace(done=False, deadline=None)
        if timeout_seconds is not None:
            call.deadline = self.clock.seconds() + timeout_seconds
            self.clock.callLater(timeout_seconds, setattr, call, "done", True)

        def respond(is_match):
            if call.deadline is not None and self.clock.seconds() + token_seconds > call.deadline:
                raise TimeoutError
            return is_match

        checking = self.passwords.matches(password, hashed, call).addCallback(respond)
        checking.addErrback(lambda failure: failure.type).addCallback(self.outcomes.append)

    def check_all(self):
        self.outcomes.clear()
        while self.thread.held:
            self.thread.release()
        return list(self.outcomes)

    def test_login_is_too_late_with_less_than_two_hashes_and_less_than_half_of_its_time(self):
        for waited_seconds, remaining_seconds, hash_seconds, expected in (
            (5.0, 0.19, 0.1, True),
            (5.0, 0.21, 0.1, False),
            (0.0, 0.01, 0.1, False),
            (2.4, 2.6, 60.0, False),
            (2.6, 2.4, 60.0, True),
            (5.0, 0.01, 0.0, False),
        ):
            row = waited_seconds, remaining_seconds, hash_seconds
            self.assertEqual(expected, is_too_late(*row), row)

    def test_every_hash_lets_a_client_in_at_three_times_the_capacity(self):
        for number in range(300):
            self.clock.callLater(number * HASH_SECONDS / 3, self.log_in, 1.0, token_seconds=HASH_SECONDS / 2)
        self.clock.advance(0)
        outcomes = self.check_all()
        self.assertEqual({True, TooManyRequestsError}, set(outcomes))
        self.assertGreaterEqual(outcomes.count(True), 100)

    def test_late_login_gets_a_status_that_released_clients_treat_like_a_timeout(self):
        self.log_in(None)
        call = SimpleNamespace(done=False, deadline=1.5 * HASH_SECONDS)
        checking = self.passwords.matches("secret", HASHED, call)
        self.check_all()
        self.assertEqual(Code.UNAVAILABLE, self.failureResultOf(checking, TooManyRequestsError).value.code)

    def test_login_whose_caller_has_left_is_not_counted_as_refused(self):
        refuse = Mock()
        self.passwords = Passwords(self.thread, build_overload_error=refuse, now=self.clock.seconds)
        self.log_in(1.0)
        self.clock.advance(1.0)
        self.assertEqual([TimeoutError], self.check_all())
        refuse.assert_not_called()

    def test_logins_without_a_deadline_wait_for_as_long_as_it_takes(self):
        for _ in range(200):
            self.log_in(None)
        self.assertEqual([True] * 200, self.check_all())

    def test_single_login_needs_only_the_time_of_one_hash(self):
        for _ in range(3):
            self.log_in(1.1 * HASH_SECONDS)
            self.clock.advance(0.001)
            self.assertEqual([True], self.check_all())

    def test_one_slow_hash_refuses_none_of_the_next_burst(self):
        self.hash_seconds = 60.0
        self.log_in(None)
        self.check_all()
        self.hash_seconds = HASH_SECONDS
        for _ in range(12):
            self.log_in(1.0)
        self.assertEqual([True] * 12, self.check_all())

    def test_unknown_users_get_the_responses_of_wrong_passwords_after_equally_many_hashes(self):
        for hashed in (b"", HASHED):
            began = self.clock.seconds()
            for _ in range(8):
                self.log_in(5.5 * HASH_SECONDS, "wrong", hashed)
            self.assertEqual([False] * 4 + [TooManyRequestsError] * 4, self.check_all())
            self.assertAlmostEqual(4, (self.clock.seconds() - began) / HASH_SECONDS)
