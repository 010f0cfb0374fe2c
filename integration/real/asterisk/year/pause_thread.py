#!/usr/bin/python3
"""Runs a command while one thread of another process is stopped: pause_thread.py TID COMMAND..."""

import ctypes
import os
import subprocess
import sys

PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207

thread = int(sys.argv[1])
for request in PTRACE_SEIZE, PTRACE_INTERRUPT:
    if ctypes.CDLL(None).ptrace(request, thread, None, None) != 0:
        sys.exit("cannot stop the thread")
os.waitpid(thread, 0)
# The thread continues when its tracer ends.
sys.exit(subprocess.call(sys.argv[2:]))
