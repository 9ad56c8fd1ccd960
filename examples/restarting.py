"""
An application that restarts its embedded member after a failure, such as a full disk.

Run it with ``twistd --nodaemon --pidfile= --python=examples/restarting.py``.  If the very first start fails,
the process ends.
"""

import signal

from twisted.application.service import Application
from twisted.internet import reactor
from twisted.logger import Logger  # noqa: TID251 (an application uses its own logger)
from twisted.python.failure import Failure

from twistedetcd import Config, EtcdService
from twistedetcd.errors import MemberRemovedError

RETRY_SECONDS = 5
log = Logger()


def restart_member(failure: Failure) -> None:
    """Stop the member, and start it again after a pause."""
    if failure.check(MemberRemovedError):
        return  # no restart brings back a removed member
    stopping = etcd.stopService()
    stopping.addErrback(lambda failed: log.error("the member stopped uncleanly: {error}", error=failed.value))
    stopping.addCallback(lambda _: reactor.callLater(RETRY_SECONDS, start_member))  # type: ignore


def start_member() -> None:
    """Start the member.  While the cause lasts, that can fail without a call of ``on_fatal``."""
    if not (etcd.parent and etcd.parent.running):
        return  # the application is stopping
    try:
        etcd.startService()
    except Exception as error:
        log.error("the member cannot start: {error}", error=error)
        restart_member(Failure())


application = Application("restarting")
config = Config.from_options(data_dir="restarting.etcd", quota_auto_compact="5m")
etcd = EtcdService(config, on_fatal=restart_member)
etcd.setServiceParent(application)
etcd.ready.addErrback(lambda _: signal.raise_signal(signal.SIGTERM))  # the log says why it did not start
