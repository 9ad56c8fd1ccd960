"""What `drop_traceback` must leave alone.  `tests.retries` shows what it frees."""

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.tracebacks import drop_traceback


class DropTracebackTests(SynchronousTestCase):
    def test_waiting_coroutine_that_has_seen_the_error_continues(self):
        errors, resumed = [], Deferred()

        async def wait():
            try:
                raise OSError
            except OSError as error:
                errors.append(error)
            return await resumed

        waiting = Deferred.fromCoroutine(wait())
        drop_traceback(errors[0])
        resumed.callback("result")
        self.assertEqual("result", self.successResultOf(waiting))

    def test_error_that_the_application_is_handling_keeps_its_traceback(self):
        try:
            raise ValueError
        except ValueError as applications_error:
            try:
                raise OSError
            except OSError as error:
                drop_traceback(error)
                self.assertIsNone(error.__traceback__)
            self.assertIsNotNone(applications_error.__traceback__)

    def test_error_that_the_applications_errback_is_handling_keeps_its_traceback(self):
        resumed = Deferred()

        async def application():
            await resumed
            raise ValueError

        def clean_up(failure):
            try:
                raise OSError
            except OSError as error:
                drop_traceback(error)
            return failure.value.__traceback__

        finished = Deferred.fromCoroutine(application()).addErrback(clean_up)
        resumed.callback(None)
        self.assertIsNotNone(self.successResultOf(finished))

    def test_log_observer_that_formats_a_failure_later_still_shows_its_stack(self):
        try:
            raise OSError
        except OSError:
            logged = Failure()
        drop_traceback(logged)
        self.assertIn("raise OSError", logged.getTraceback())
