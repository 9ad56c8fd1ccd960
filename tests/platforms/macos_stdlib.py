"""
Makes the standard library of a Python on Linux resemble that of macOS.

`macos.imitate` copies this file into a virtual environment, where a ``.pth`` file calls `install` in every
process.  It therefore imports nothing from this project.
"""

import errno
import fcntl
import os
import select
import selectors
import shutil
import signal
import socket
import sys
import sysconfig
import tempfile
import time
from dataclasses import dataclass
from importlib import import_module

LINUX_ONLY_NAMES = {
    fcntl: "F_SETPIPE_SZ F_GETPIPE_SZ F_SETSIG F_GETSIG F_NOTIFY F_ADD_SEALS FICLONE",
    os: "fdatasync posix_fadvise posix_fallocate memfd_create copy_file_range eventfd O_DIRECT O_TMPFILE "
    "O_PATH O_NOATIME sched_getaffinity sched_setaffinity pidfd_open splice pipe2 getrandom getresuid "
    "setresuid getresgid setresgid getxattr setxattr listxattr unshare setns timerfd_create",
    select: "epoll EPOLLIN EPOLLOUT POLLRDHUP",
    signal: "SIGPWR SIGRTMIN SIGRTMAX SIGPOLL SIGSTKFLT sigtimedwait sigwaitinfo pidfd_send_signal",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK TCP_DEFER_ACCEPT TCP_INFO SOCK_CLOEXEC "
    "SOCK_NONBLOCK AF_NETLINK AF_PACKET SO_PEERCRED SO_PASSCRED MSG_MORE",
    time: "CLOCK_BOOTTIME CLOCK_TAI",
}
MODULES_WITH_NATIVE_CODE = (
    "asyncio ctypes.util multiprocessing platform subprocess urllib.request uuid zoneinfo"
)
"""These choose native code by the platform's name, so they must be imported while it is still true."""

# The values of macOS.
F_FULLFSYNC = 51
KQ_FILTER_READ, KQ_FILTER_WRITE = -1, -2
KQ_EV_ADD, KQ_EV_DELETE, KQ_EV_EOF = 1, 2, 0x8000

EPOLL_BIT_BY_FILTER = {KQ_FILTER_READ: select.EPOLLIN, KQ_FILTER_WRITE: select.EPOLLOUT}
EPOLL_END_BITS = select.EPOLLERR | select.EPOLLHUP
linux_epoll, linux_fcntl, linux_fsync = select.epoll, fcntl.fcntl, os.fsync


@dataclass
class KernelEvent:
    """Stands in for ``select.kevent``."""

    ident: int
    filter: int = KQ_FILTER_READ
    flags: int = KQ_EV_ADD
    fflags: int = 0
    data: int = 0


class KernelQueue:
    """The part of ``select.kqueue`` that Twisted's reactor uses, on top of epoll."""

    def __init__(self):
        self._poller, self._masks = linux_epoll(), {}
        self.close, self.fileno = self._poller.close, self._poller.fileno

    def control(self, changes, count, timeout=None):
        for change in changes or ():
            self._apply(change)
        return [
            KernelEvent(descriptor, kind, flags=0)
            for descriptor, events in (self._poller.poll(timeout, count) if count else ())
            for kind, bit in EPOLL_BIT_BY_FILTER.items()
            if self._masks.get(descriptor, 0) & bit and events & (bit | EPOLL_END_BITS)
        ]

    def _apply(self, change):
        bit, old = EPOLL_BIT_BY_FILTER[change.filter], self._masks.pop(change.ident, 0)
        try:
            self._poller.unregister(change.ident)
        except FileNotFoundError:  # Closing a descriptor has removed its filters.
            old = 0
        if new := old | bit if change.flags == KQ_EV_ADD else old & ~bit:
            self._poller.register(change.ident, new)
            self._masks[change.ident] = new
        if change.flags == KQ_EV_DELETE and not old & bit:
            raise OSError(errno.ENOENT, "no such filter")


def fcntl_with_full_sync(file, command, *arguments):
    if command != F_FULLFSYNC:
        return linux_fcntl(file, command, *arguments)
    linux_fsync(file)
    return 0


def install():
    """Remove what macOS lacks, add what it has instead, and rename the platform."""
    if "mypy" in map(os.path.basename, sys.orig_argv):
        return  # Its wheel was compiled without the branches for other platforms.
    for name in MODULES_WITH_NATIVE_CODE.split():
        import_module(name)
    sysconfig.get_config_vars()  # It reads a file that is named after the platform.
    for module, names in LINUX_ONLY_NAMES.items():
        for name in names.split():
            vars(module).pop(name, None)
    # These modules have already decided to use some of the removed names.
    selectors.DefaultSelector = selectors.PollSelector
    os.process_cpu_count = os.cpu_count
    shutil._USE_CP_COPY_FILE_RANGE = tempfile._O_TMPFILE_WORKS = False
    shutil._copyxattr = lambda *arguments, **keywords: None
    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=fcntl_with_full_sync)
    vars(select).update({name: value for name, value in globals().items() if name.startswith("KQ_")})
    vars(select).update(kqueue=KernelQueue, kevent=KernelEvent)
    sys.platform = "darwin"
