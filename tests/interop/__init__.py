"""
Tests that run real clients against member processes.

A shell that starts the tests in the background makes them ignore SIGINT, and their children would inherit
that.  Some tests stop a process with SIGINT, so the default handler is restored.
"""

import signal

from tests.tiers import extended

tier = extended

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
