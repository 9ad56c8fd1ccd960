"""Passwords and their hashes."""

from random import Random
from unittest.mock import Mock

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.api.security.passwords import Passwords


class SaltTests(SynchronousTestCase):
    """What a hash has besides the password is drawn from where all chance comes from."""

    def hash(self, seed: int) -> bytes:
        """The hash of a password by a member with its own chance."""
        passwords = Passwords(execute, 4, Random(seed).randrange)
        hashed: bytes = self.successResultOf(passwords.hash("secret", Mock(done=False)))
        self.assertTrue(self.successResultOf(passwords.matches("secret", hashed, Mock(done=False))))
        self.assertFalse(self.successResultOf(passwords.matches("public", hashed, Mock(done=False))))
        return hashed

    def test_drawn(self) -> None:
        """The same chance gives the same hash, so that a simulation can be run again; another does not."""
        hashed = self.hash(1)
        self.assertRegex(hashed, rb"^\$2a\$04\$[./A-Za-z0-9]{53}$")
        self.assertEqual(hashed, self.hash(1))
        self.assertNotEqual(hashed, self.hash(2))
