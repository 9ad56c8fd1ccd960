"""The servers that the other tests ask."""

import subprocess
import sys
from itertools import chain, repeat
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop import servers
from tests.interop.servers import free_ports


class PortTests(SynchronousTestCase):
    """Where they listen."""

    def test_once(self) -> None:
        """No port is given twice, even if nobody listens there yet."""
        first, second = free_ports(2)
        servers._given_ports -= {first, second}
        drawn = chain([first], repeat(first, 3), repeat(second))
        self.patch(servers, "randrange", lambda least, most: next(drawn))
        self.assertEqual([[first], [second]], [free_ports(1), free_ports(1)])


class ReservationTests(SynchronousTestCase):
    def test_other_process(self) -> None:
        """A port given to one test process is refused to another, although nothing listens on it yet."""
        [port] = servers.free_ports(1)
        program = f"from tests.interop.servers import reserve_port; print(reserve_port({port}))"
        output = subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[2])
        self.assertEqual(b"False\n", output)
