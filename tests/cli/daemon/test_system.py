"""The operating system settings of a standalone process."""

import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock, skipUnless

from twisted.internet import reactor
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.cli.daemon import system

PRINT_PROCESS_NAME_SCRIPT = """
import sys
from twistedetcd.cli.daemon.system import set_process_name
set_process_name(sys.argv)
for name in ("comm", "cmdline", "environ"):
    print(open("/proc/self/" + name).read().replace("\\0", " ").strip())
"""


class SystemTests(SynchronousTestCase):
    """Process name, reactor and descriptor limit."""

    @skipUnless(sys.platform == "linux", "needs /proc")
    def test_process_title_becomes_the_script_name_and_keeps_arguments_and_environment(self):
        script = Path(self.mktemp()).absolute().with_name("etcd")
        script.write_text(PRINT_PROCESS_NAME_SCRIPT)
        script.chmod(0o755)
        for path, expected_name in ((str(script.parent), "etcd"), ("/nonexistent", script)):
            output = subprocess.check_output([sys.executable, script, "-a"], env={"PATH": path}, text=True)
            self.assertEqual(["etcd", f"{expected_name} -a", f"PATH={path}"], output.splitlines())

    def test_kqueue_is_installed_only_on_macos_without_an_existing_reactor(self):
        self.patch(system, "select", SimpleNamespace(kqueue=object()))
        for is_mac, modules, expected in (
            (True, [], ["kqueue"]),
            (False, [], []),
            (True, ["twisted.internet.reactor"], []),
        ):
            installed = []
            self.patch(system, "installReactor", installed.append)
            self.patch(system, "platform", SimpleNamespace(isMacOSX=mock.Mock(return_value=is_mac)))
            self.patch(system, "sys", SimpleNamespace(modules=modules))
            system.avoid_select_reactor()
            self.assertEqual(expected, installed)

    def test_rejected_file_limit_falls_back_to_a_lower_one_then_warns(self):
        for second, warnings in ((None, 0), (OSError, 1)):
            resource = mock.Mock()
            resource.getrlimit.return_value = (256, 2**63 - 1)
            resource.setrlimit.side_effect = [ValueError, second]
            self.patch(system, "resource", resource)
            with captured_logs() as events:
                system.increase_descriptor_limit()
            resource.setrlimit.assert_called_with(resource.RLIMIT_NOFILE, (10240, 2**63 - 1))
            self.assertEqual(warnings, len(events))


class TimeTests(SynchronousTestCase):
    """The reactor's clock in a standalone process."""

    def test_reactor_uses_monotonic_clock_unless_it_already_has_timers(self) -> None:
        for waiting, expected in (([], time.monotonic), (["a timer"], time.time)):
            self.patch(reactor, "seconds", time.time)
            self.patch(reactor, "getDelayedCalls", lambda value=waiting: value)
            system.use_monotonic_clock()
            self.assertIs(expected, reactor.seconds)  # type: ignore[attr-defined]
