"""A log destination that blocks or fails never blocks the caller, and no line is dropped silently."""

import json
import os
import time
from threading import Event, Thread

from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import open_files
from tests.logs import captured_logs
from tests.threads import refuse_threads
from twistedetcd.api.interceptors import audit
from twistedetcd.api.metrics.logs import DroppedLogLinesCollector
from twistedetcd.cli.daemon.logs import BufferedLogObserver, BufferedLogOutput
from twistedetcd.util import log_buffer
from twistedetcd.util.log_buffer import LogBuffer, dropped_line_counts
from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import ThreadRefusedError

TIMEOUT_SECONDS = 30.0


class BufferTests(SynchronousTestCase):
    """A buffer of 100 bytes, whose destination blocks until it is released."""

    def setUp(self):
        self.patch(log_buffer, "BUFFER_BYTES_MAX", 100)
        self.events = self.enterContext(captured_logs())
        self.written, self.error = [], None
        self.entered, self.released = Event(), Event()
        self.buffer = LogBuffer(self.id(), self.write, lambda count: f"gap of {count}")
        self.addCleanup(dropped_line_counts.pop, self.id(), None)
        self.addCleanup(self.buffer.close, TIMEOUT_SECONDS)
        self.addCleanup(self.released.set)

    def write(self, lines):
        self.entered.set()
        self.released.wait(TIMEOUT_SECONDS)
        if self.error:
            raise self.error
        self.written += lines

    def block(self):
        self.buffer.start()
        self.buffer.put("first", 10)
        self.entered.wait(TIMEOUT_SECONDS)

    def reported(self):
        return [event.get("dropped", event.get("error")) for event in self.events]

    def test_lines_are_written_directly_until_the_buffer_is_started(self):
        """No thread or queued line exists when twistd forks."""
        self.released.set()
        self.buffer.put("early", 10)
        self.assertEqual(["early"], self.written)

    def test_a_full_buffer_keeps_the_newest_lines(self):
        """The dropped ones are counted at once, and marked and reported when the destination recovers."""
        self.block()
        for number in range(9):
            self.buffer.put(number, 40)
        self.assertFalse(self.buffer.flush(0.01))
        [metric] = DroppedLogLinesCollector().collect()
        self.assertIn(
            ({"destination": self.id()}, 7), [(sample.labels, sample.value) for sample in metric.samples]
        )
        self.released.set()
        self.assertTrue(self.buffer.flush(TIMEOUT_SECONDS))
        self.assertEqual(["first", "gap of 7", 7, 8], self.written)
        self.assertEqual(["it does not accept them fast enough", 7], self.reported())

    def test_failed_writes_count_as_dropped(self):
        """A series of failures is reported once."""
        self.released.set()
        self.buffer.start()
        for self.error in (OSError("full"), OSError("still full"), None):
            self.buffer.put("line", 10)
            self.buffer.flush(TIMEOUT_SECONDS)
        self.assertEqual(["gap of 2", "line"], self.written)
        self.assertEqual(["full", 2], self.reported())

    def test_lines_are_written_synchronously_during_the_exit(self):
        """No later flush is needed."""
        self.released.set()
        self.buffer.start()
        self.buffer.finish(time.monotonic() + TIMEOUT_SECONDS)
        self.buffer.put("fatal", 10)
        self.assertEqual(["fatal"], self.written)

    def test_blocked_log_destination_delays_process_exit_by_only_one_timeout(self):
        """Later lines and calls keep the first deadline."""
        self.block()
        self.buffer.finish(time.monotonic() + 0.01)
        self.buffer.put("fatal", 10)
        self.buffer.finish(time.monotonic() + 2 * TIMEOUT_SECONDS)
        self.assertEqual([], self.written)

    def test_closing_reports_unwritten_lines_as_dropped(self):
        """That includes the write that is blocked."""
        self.block()
        self.buffer.put("second", 10)
        self.buffer.close(0.01)
        self.assertEqual([2], self.reported())


class DestinationTests(SynchronousTestCase):
    def test_log_lines_buffered_for_a_full_pipe_are_all_delivered_once_it_is_read(self):
        """This holds for a non-blocking pipe too."""
        for blocking in (True, False):
            reading, writing = os.pipe()
            os.set_blocking(writing, blocking)
            with open(reading) as reader, open(writing, "w") as writer:
                output = BufferedLogOutput("stderr", writer)
                output.buffer.start()
                lines = [f"{number:999}\n" for number in range(300)]
                for line in lines:
                    output.write(line)
                self.assertEqual(lines, [reader.readline() for _ in lines])
                output.buffer.close(TIMEOUT_SECONDS)

    def test_buffered_event_text_is_unaffected_by_later_mutation_of_its_fields(self):
        """Another observer formats it later, in the writer thread."""
        released, texts, value = Event(), [], ["{before}"]
        buffered = BufferedLogObserver(
            "twistd", lambda event: (released.wait(TIMEOUT_SECONDS), texts.append(formatEvent(event)))
        )
        buffered.buffer.start()
        Logger(observer=buffered).info("it is {value}", value=value)
        value[0] = "after"
        released.set()
        buffered.buffer.close(TIMEOUT_SECONDS)
        self.assertEqual(["it is ['{before}']"], texts)

    def test_deleted_audit_log_is_created_again_as_soon_as_that_is_possible(self):
        self.patch(audit, "CLOSE_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
        log = audit.AuditFile(path := self.mktemp())
        os.remove(path)
        os.mkdir(path)
        with captured_logs():
            log.write('"dropped"\n')
            log._log_buffer.flush(TIMEOUT_SECONDS)
            os.rmdir(path)
            log.write('"written"\n')
            log.close()
        with open(path) as file:
            self.assertEqual([{"dropped_records": 1}, "written"], [json.loads(line) for line in file])

    def test_audit_log_that_gets_no_thread_closes_its_file(self):
        """An application that keeps restarting its member would otherwise run out of descriptors."""
        os.mkdir(directory := self.mktemp())
        refuse_threads(self)
        self.assertRaises(ThreadRefusedError, audit.AuditFile, os.path.join(directory, "audit.log"))
        self.assertEqual([], open_files(directory))

    def test_new_audit_log_is_private_and_an_existing_one_keeps_its_mode(self):
        audit.AuditFile(path := self.mktemp()).close()
        self.assertEqual(0o600, os.stat(path).st_mode & 0o777)
        os.chmod(path, 0o640)
        audit.AuditFile(path).close()
        self.assertEqual(0o640, os.stat(path).st_mode & 0o777)

    def test_audit_log_continues_at_the_start_of_a_truncated_file(self):
        self.patch(audit, "CLOSE_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
        log = audit.AuditFile(path := self.mktemp())
        log.write("rotated\n")
        log._log_buffer.flush(TIMEOUT_SECONDS)
        os.truncate(path, 0)
        log.write("new\n")
        log.close()
        with open(path) as file:
            self.assertEqual("new\n", file.read())

    def test_every_audit_record_is_written_or_marked_as_dropped(self):
        """The audit log is a FIFO that is read only later."""
        self.patch(log_buffer, "BUFFER_BYTES_MAX", 10_000)
        self.patch(audit, "CLOSE_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
        os.mkfifo(path := self.mktemp())
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK)) as reader, captured_logs() as events:
            os.set_blocking(reader.fileno(), True)
            log = audit.AuditFile(path)
            for _ in range(300):
                log.write(json.dumps({"user": "x" * 1000}) + "\n")
            closing = Thread(target=log.close)
            closing.start()
            records = [json.loads(line) for line in reader]
            closing.join()
        dropped = sum(record.get("dropped_records", 0) for record in records)
        self.assertGreater(dropped, 0)
        self.assertEqual(300, dropped + sum("user" in record for record in records))
        self.assertEqual(dropped, sum(event.get("dropped", 0) for event in events))


class RefusedThreadTests(SynchronousTestCase):
    def test_buffer_that_got_no_thread_still_writes_directly(self):
        written = []
        buffer = LogBuffer("test", written.extend)
        refuse_threads(self)
        self.assertRaises(RuntimeError, buffer.start)
        buffer.put("the cause", 1)
        self.assertEqual(["the cause"], written)
