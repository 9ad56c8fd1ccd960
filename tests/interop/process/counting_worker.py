"""
Stands for a program with a long clean-up: it only records its signals, until the file ``end`` exists.

The file ``signals`` gets a byte for each signal, and ``pids`` the IDs of this process and of its parent.
"""

import os
import signal
import time

if __name__ == "__main__":
    signal.set_wakeup_fd(os.open("signals", os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK))
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    with open("pids.new", "w") as file:
        file.write(f"{os.getpid()} {os.getppid()}")
    os.rename("pids.new", "pids")
    while os.path.exists("pids") and not os.path.exists("end"):
        time.sleep(0.05)
