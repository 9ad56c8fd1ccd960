"""The table of a service's lifecycle."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.startup.lifecycle import Event, Lifecycle, State


def lifecycle_after(*events):
    lifecycle = Lifecycle()
    for event in events:
        lifecycle.advance(event)
    return lifecycle


class LifecycleTests(SynchronousTestCase):
    def test_end_of_a_cancelled_start_has_no_effect(self):
        self.assertFalse(lifecycle_after(Event.START, Event.STOP).allows(Event.START_ENDED))
        self.assertFalse(lifecycle_after(Event.START, Event.STOP, Event.START).allows(Event.START_ENDED))

    def test_member_reopens_only_between_its_start_and_a_stop(self):
        self.assertFalse(lifecycle_after(Event.START).allows(Event.REOPEN))
        self.assertIs(State.STARTING, lifecycle_after(Event.START, Event.START_ENDED, Event.REOPEN).state)
        self.assertFalse(lifecycle_after(Event.START, Event.START_ENDED, Event.STOP).allows(Event.REOPEN))

    def test_start_during_a_stop_is_queued_until_another_stop_drops_it(self):
        lifecycle = lifecycle_after(Event.START, Event.STOP, Event.START)
        self.assertFalse(lifecycle.is_running)
        self.assertIs(State.RESTARTING, lifecycle.advance(Event.STOP))
        self.assertIs(State.STOPPING, lifecycle.advance(Event.STOP_ENDED))
        self.assertIs(State.STOPPED, lifecycle.state)
