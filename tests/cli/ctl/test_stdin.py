"""Standard input and arguments that are not UTF-8."""

import io
import os
import sys
from queue import SimpleQueue
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl.connecting import connect
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS
from twistedetcd.cli.ctl.keyboard import ask_password, read_all, read_line
from twistedetcd.cli.ctl.process import ProcessRuntime
from twistedetcd.cli.errors import NOT_UTF8_MESSAGE, CommandError

LATIN_1_NAME = os.fsdecode(b"j\xfcrgen")


class EncodingTests(CtlCase):
    def assert_txn_stores(self, value):
        self.run_ok("txn", b"\nput key " + value + b"\n\n\n")
        escaped = "".join(f"\\x{byte:02x}" for byte in value)
        self.assertEqual(f"{escaped}\n", self.run_ok("get key --print-value-only --hex"))

    def test_txn_stores_a_value_that_is_not_utf8(self):
        self.assert_txn_stores(b"M\xfcnchen")

    def test_txn_keeps_the_last_byte_of_a_value_in_a_latin_1_locale(self):
        self.patch(os, "fsdecode", lambda data: data.decode("latin-1"))
        self.patch(os, "fsencode", lambda text: text.encode("latin-1"))
        self.assert_txn_stores("voilà".encode())

    def test_name_or_password_that_is_not_utf8_gets_a_sentence(self):
        for line in (f"user add {LATIN_1_NAME}:secret", f"role get {LATIN_1_NAME}", "user passwd name"):
            result = self.run_line(line, b"s\xfc\ns\xfc\n")
            self.assertEqual((1, f"Error: {NOT_UTF8_MESSAGE}\n"), (result.status, result.errors), line)

    def test_login_that_is_not_utf8_gets_a_sentence(self):
        settings = {flag.name: flag.default_value for flag in GLOBAL_FLAGS}
        settings |= {"user": LATIN_1_NAME, "password": "secret"}
        error = self.assertRaises(CommandError, connect, self.running.clock, settings, ["member:1"])
        self.assertEqual(NOT_UTF8_MESSAGE, str(error))


class ReadingTests(SynchronousTestCase):
    def setUp(self):
        self.reactor_calls = SimpleQueue()
        self.runtime = ProcessRuntime()
        self.runtime.reactor = Mock(callFromThread=lambda *call: self.reactor_calls.put(call))

    def finish_thread(self):
        function, result = self.reactor_calls.get(timeout=60)
        function(result)

    def test_line_keeps_its_bytes_whatever_the_encoding_of_stdin(self):
        for encoding in ("utf-8", "latin-1", "ascii"):
            self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\xfc\xc3\xbc\n"), encoding))
            reading = self.runtime.read_stdin_line()
            self.finish_thread()
            self.assertEqual(b"\xfc\xc3\xbc\n", os.fsencode(self.successResultOf(reading)))

    def test_closed_stdin_is_empty(self):
        self.patch(sys, "stdin", None)
        self.assertEqual(("", b"", ""), (read_line(), read_all(), ask_password("Password: ", Mock())))

    def test_error_while_reading_a_line_reaches_the_command(self):
        self.patch(sys, "stdin", Mock(**{"buffer.readline.side_effect": OSError("Input/output error")}))
        reading = self.runtime.read_stdin_line()
        self.finish_thread()
        self.failureResultOf(reading, OSError)

    def test_program_with_a_null_byte_in_an_argument_fails_with_a_sentence(self):
        running = self.runtime.run_subprocess(["echo", "a\0b"], {})
        self.finish_thread()
        self.assertIn("null byte", str(self.failureResultOf(running, CommandError).value))

    def test_program_inherits_the_descriptors_of_the_shell_but_not_those_of_the_tool(self):
        with open(os.devnull) as from_shell, open(os.devnull) as from_tool:
            os.set_inheritable(from_shell.fileno(), True)
            for file, status in ((from_shell, 0), (from_tool, 1)):
                program = f"import os, sys; sys.exit(0 if os.path.exists({file.fileno()}) else 1)"
                running = self.runtime.run_subprocess([sys.executable, "-c", program], os.environ)
                self.finish_thread()
                self.assertEqual(status, self.successResultOf(running))
