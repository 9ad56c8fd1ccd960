"""The asyncio client under anyio, which cancels a task again at every ``await``, and under plain asyncio."""

import asyncio

from twisted.trial.unittest import SynchronousTestCase

from tests.service.support import config_of
from twistedetcd import aio, prefix
from twistedetcd.testing.server import ServerMixin

CLEAN_UP_STEPS = 100


class RepeatedCancellationTests(ServerMixin, SynchronousTestCase):
    def cancel_work_under_lock(self, hold, on_step):
        """Cancel ``hold(client, work)``, and check that the lock is held until the work has cleaned up."""
        holder_counts = []

        async def main():
            async def work():
                try:
                    self.cancel()
                    await asyncio.Event().wait()
                finally:
                    for _ in range(CLEAN_UP_STEPS):
                        on_step(holding)
                        holder_counts.append((await client.range(*prefix("L/"))).count)

            async with aio.connect(self.etcd_server.url) as client:
                holding = self.holding = asyncio.create_task(hold(client, work))
                await asyncio.wait([holding])
                self.assertEqual([1] * CLEAN_UP_STEPS, holder_counts)
                await client.lock("L", ttl_seconds=600).acquire(timeout=60)

        asyncio.run(main())

    async def hold(self, client, work):
        async with client.lock("L", ttl_seconds=600) as held:
            await held.lease.during(work())

    def test_anyio_neither_releases_the_lock_early_nor_keeps_cancelling(self):
        import anyio  # The quick tier loads this module too, but does not install anyio.

        async def hold(client, work):
            with anyio.CancelScope() as scope:
                self.cancel = scope.cancel
                await self.hold(client, work)

        cancellation_counts = set()
        self.cancel_work_under_lock(hold, lambda holding: cancellation_counts.add(holding.cancelling()))
        self.assertIsNone(self.holding.result())
        self.assertEqual(1, len(cancellation_counts))

    def test_task_that_is_cancelled_repeatedly_holds_its_lock_until_the_work_has_ended(self):
        self.cancel = lambda: self.holding.cancel()
        self.cancel_work_under_lock(self.hold, lambda holding: holding.cancel())
        self.assertTrue(self.holding.cancelled())

    def test_cancellation_is_not_lost_while_work_cleans_up_after_its_lease_has_ended(self):
        async def main():
            async def work():
                try:
                    await lease.revoke()
                    await asyncio.Event().wait()
                finally:
                    running.cancel()
                    await asyncio.sleep(0)

            async with aio.connect(self.etcd_server.url) as client:
                lease = await client.lease(600)
                running = asyncio.create_task(lease.during(work()))
                await asyncio.wait([running])
                self.assertTrue(running.cancelled())

        asyncio.run(main())

    def test_serve_waits_for_its_member_in_a_cancelled_scope(self):
        import anyio

        async def main():
            with anyio.CancelScope() as scope:
                async with aio.serve(config_of(self.mktemp())) as member:
                    scope.cancel()
                    await asyncio.Event().wait()
            self.assertTrue(scope.cancelled_caught)
            self.assertTrue(member._embedded.thread.finished.done())

        asyncio.run(main())
