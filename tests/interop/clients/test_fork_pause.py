"""A forked child inherits no lock that a client's threads hold."""

from textwrap import dedent

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clients.test_client_lifetime import run_python
from twistedetcd.testing.server import ServerMixin

PRELUDE = """
import logging, os, signal, sys, threading, time
from twistedetcd import sync
from twistedetcd.bridge import forks, thread

def fork_and_check(condition=lambda: True):
    if not (child := os.fork()):
        os._exit(not condition())
    assert os.waitpid(child, 0)[1] == 0

def fork_in_threads_during_one_callback(reactor_thread, fork, then=lambda: None):
    def callback():
        for one in threads:
            one.start()
        while len(reactor_thread._submitted_calls) < FORK_COUNT:
            time.sleep(0.001)
        then()
        are_waiting.set()

    threads, are_waiting = [threading.Thread(target=fork) for _ in range(FORK_COUNT)], threading.Event()
    reactor_thread.submit(callback)
    are_waiting.wait()
    return threads

FORK_COUNT = 8
forks.PAUSE_SECONDS_MAX = 3600  # A wait that reaches its limit fails the test.
"""


class ForkPauseTests(ServerMixin, SynchronousTestCase):
    def run_program(self, program):
        run_python(self, PRELUDE + dedent(program), self.etcd_server.url)

    def test_fork_waits_for_the_end_of_a_callback(self):
        self.run_program("""
            lock, entered = threading.Lock(), threading.Event()

            def callback():
                with lock:
                    entered.set()
                    time.sleep(0.3)
                    logging.getLogger("new")  # takes the lock of logging's fork hook

            thread.ReactorThread().submit(callback)
            entered.wait()
            fork_and_check(lambda: not lock.locked())
        """)

    def test_fork_happens_although_a_callback_waits_for_the_forking_thread(self):
        self.run_program("""
            forks.PAUSE_SECONDS_MAX = 0.1
            reactor_thread, forked = thread.ReactorThread(), threading.Event()
            reactor_thread.submit(forked.wait)
            fork_and_check()
            forked.set()
            reactor_thread.stop()
            reactor_thread.join()
        """)

    def test_callback_that_forks_does_not_wait_for_itself(self):
        self.run_program("""
            reactor_thread = thread.ReactorThread()
            reactor_thread.submit(fork_and_check)
            reactor_thread.stop()
            reactor_thread.join()
        """)

    def test_signal_handler_may_fork_while_a_fork_waits_for_a_callback(self):
        self.run_program("""
            def on_signal(number, frame):
                fork_and_check()
                has_forked.set()

            def callback():
                time.sleep(0.3)
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                has_forked.wait()

            reactor_thread, has_forked = thread.ReactorThread(), threading.Event()
            signal.signal(signal.SIGUSR1, on_signal)
            reactor_thread.submit(callback)
            fork_and_check()
            reactor_thread.stop()
            reactor_thread.join()
        """)

    def test_clients_continue_after_several_threads_have_forked_at_once(self):
        self.run_program("""
            from concurrent.futures import ThreadPoolExecutor

            clients = [sync.connect(sys.argv[1]) for _ in range(3)]
            with ThreadPoolExecutor(4) as pool:
                for future in [pool.submit(fork_and_check) for _ in range(20)]:
                    future.result()
            for client in clients:
                client.put("a", "")
                client.close()
            assert not forks.pausable_threads
        """)

    def test_reactor_gets_a_turn_between_the_forks_of_several_threads(self):
        self.run_program("""
            def count_turns():
                turns.append(None)
                reactor_thread.reactor.callLater(0, count_turns)

            def fork_and_report_turn():
                fork_and_check(lambda: os.write(writer, b"%d " % len(turns)))

            turns, (reader, writer) = [], os.pipe()
            reactor_thread = thread.ReactorThread()
            reactor_thread.submit(count_turns)
            for one in fork_in_threads_during_one_callback(reactor_thread, fork_and_report_turn):
                one.join()
            assert len(set(os.read(reader, 1000).split())) == FORK_COUNT
        """)

    def test_forks_do_not_wait_for_a_reactor_that_has_stopped_meanwhile(self):
        self.run_program("""
            reactor_thread = thread.ReactorThread()
            stop = reactor_thread.reactor.stop
            for one in fork_in_threads_during_one_callback(reactor_thread, fork_and_check, then=stop):
                one.join()
            reactor_thread.join()
        """)

    def test_child_cannot_stop_the_clock_thread_of_its_parent(self):
        self.run_program("""
            from twistedetcd.util.stop_flag import StopFlag

            flag = StopFlag()
            fork_and_check(lambda: flag.set() is None)
            assert not flag.wait(0.001)
            flag.set()
            assert flag.wait(30)
        """)

    def test_name_lookup_imports_nothing(self):
        """Its thread is not paused."""
        self.run_program("""
            def record(event, arguments):
                if event == "import" and threading.current_thread() is not threading.main_thread():
                    imported.append(arguments[0])

            imported = []
            sys.addaudithook(record)
            with sync.connect(sys.argv[1]) as client:
                client.get("a")
            assert not imported, imported
        """)
