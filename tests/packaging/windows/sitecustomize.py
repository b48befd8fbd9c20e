"""Simulates Windows. When this folder is on PYTHONPATH, it removes the modules and functions that Windows lacks."""

# These modules have a separate implementation on Windows. Import them first, while their Unix dependencies still exist.
import asyncio
import os
import selectors  # noqa: F401
import signal
import subprocess  # noqa: F401
import sys
import time

import psutil  # noqa: F401

for module in ["fcntl", "grp", "pty", "pwd", "readline", "resource", "syslog", "uvloop", "taskquorum_server"]:
    sys.modules[module] = None
for module, names in {
    os: "fork register_at_fork killpg getpgrp setsid pread pwrite O_CLOEXEC getloadavg sched_getaffinity nice wait4 fdatasync",
    signal: "SIGHUP SIGKILL SIGCHLD SIGSTOP SIGCONT SIGTTOU SIGUSR1 SIGALRM SIGPIPE alarm setitimer pthread_kill",
    time: "CLOCK_BOOTTIME clock_gettime tzset",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count
asyncio.SelectorEventLoop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler
