"""
An application that embeds a member, and that runs on after the member has failed.

It takes the flags of ``twistedetcd``.  With `WITH_PAGE` before them, it serves ``/mine`` on the client port.
"""

import signal
import sys

WITH_PAGE = "--with-page"
# Without -P, the modules beside this file would hide libraries of the same name.
APPLICATION = (sys.executable, "-P", __file__)


def main():
    from twisted.internet import reactor
    from twisted.logger import globalLogBeginner
    from twisted.web.static import Data

    from twistedetcd import EtcdService
    from twistedetcd.cli.daemon.logs import make_log_observer
    from twistedetcd.config import parse

    globalLogBeginner.beginLoggingTo(
        [make_log_observer(sys.stderr, "info", "json")], redirectStandardIO=False
    )
    flags = [word for word in sys.argv[1:] if word != WITH_PAGE]
    pages = {b"mine": Data(b"my page", "text/plain")} if WITH_PAGE in sys.argv else {}
    etcd = EtcdService(parse(flags, {}, open), pages=pages)
    reactor.callWhenRunning(etcd.startService)
    reactor.addSystemEventTrigger("before", "shutdown", etcd.stopService)
    reactor.run()
    # End by the signal, as twistd does.
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)


if __name__ == "__main__":
    main()
