"""A stop at any step of a start leaves nothing open, and the service can start again."""

from dataclasses import replace
from itertools import count
from pathlib import Path

from twisted.internet.task import deferLater

from tests.service.support import reactor
from tests.service.test_reopening import AutoCase
from twistedetcd.errors import StoppedError
from twistedetcd.service import EtcdService


class StopDuringStartTests(AutoCase):
    def build_single(self, **changes):
        [config] = self.configure_seeds(1)
        etcd = EtcdService(replace(config, **changes), reactor, on_fatal=self.failures.append)
        self.services.append(etcd)
        return etcd

    async def stop_after_turns(self, etcd, turn_count):
        """Start the service and stop it so many reactor turns later; return whether it was ready by then."""
        outcomes = []
        etcd.startService()
        etcd.ready.addBoth(outcomes.append)
        for _ in range(turn_count):
            if not outcomes:
                await deferLater(reactor, 0)
        was_ready = bool(outcomes)
        await etcd.stopService()
        [outcome] = outcomes
        if was_ready:
            self.assertIsNone(outcome)
        else:
            outcome.trap(StoppedError)
        self.assertFalse(etcd.running)
        self.assertRaises(StoppedError, etcd.client_of, "late")
        self.assert_nothing_left()
        self.assert_ports_closed(etcd)
        return was_ready

    async def check_every_step(self, etcd):
        # Each of the first turns, and then ever fewer: the later ones only wait for threads and timers.
        for step in count():
            if await self.stop_after_turns(etcd, step if step < 8 else 2 ** (step - 5)):
                break
        self.assertGreater(step, 0, "no start was interrupted")
        etcd.startService()
        await etcd.ready
        await etcd.client.put("key", "value")
        self.assertEqual([], self.failures)

    async def test_static_member(self):
        await self.check_every_step(self.build_single(initial_cluster_state="new", fsync_in="thread"))

    async def test_member_that_enables_authentication(self):
        path = Path(self.mktemp())
        path.write_text("password\n")
        await self.check_every_step(
            self.build_single(initial_cluster_state="new", root_password_file=str(path), bcrypt_cost=4)
        )

    async def test_self_managing_member(self):
        [etcd] = await self.start_seeds(1)
        await etcd.stopService()
        await self.check_every_step(etcd)

    async def test_stop_as_soon_as_a_wait_is_announced(self):
        [config, *_] = self.configure_seeds(3)  # The other two never start.
        for state, step in (("auto", "seeds"), ("new", "quorum")):
            etcd = EtcdService(replace(config, initial_cluster_state=state), reactor, self.failures.append)
            self.services.append(etcd)
            steps = []
            etcd.on_waiting = steps.append
            etcd.startService()
            ready = etcd.ready
            while step not in steps:
                await deferLater(reactor, 0)
            await etcd.stopService()
            self.failureResultOf(ready, StoppedError)
            self.assert_nothing_left()
            self.assert_ports_closed(etcd)
        self.assertEqual([], self.failures)
