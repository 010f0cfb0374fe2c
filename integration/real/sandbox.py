"""Runs a program as a container does by default: without io_uring.

    sandbox.py [--errno NAME] [--as-nobody DIRECTORY] PROGRAM ARGUMENT...
"""

import argparse
import ctypes
import errno
import os
import shutil
import signal
import struct
import sys

NOBODY = 65534
# io_uring_setup, io_uring_enter and io_uring_register have these numbers on amd64 and arm64.
FIRST_CALL, LAST_CALL = 425, 427
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
LOAD, JUMP_IF_AT_LEAST, JUMP_IF_ABOVE, RETURN = 0x20, 0x35, 0x25, 0x06
FAIL, ALLOW = 0x0005_0000, 0x7FFF_0000


def forbid_io_uring(error: int) -> None:
    """Installs a seccomp filter, which this process keeps when it executes another program."""
    steps = [
        (LOAD, 0, 0, 0),
        (JUMP_IF_AT_LEAST, 0, 2, FIRST_CALL),
        (JUMP_IF_ABOVE, 1, 0, LAST_CALL),
        (RETURN, 0, 0, FAIL | error),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        sys.exit(f"cannot install the filter: {os.strerror(ctypes.get_errno())}")
    if libc.syscall(FIRST_CALL, 0, None) != -1 or ctypes.get_errno() != error:
        sys.exit("the filter does not block io_uring")


def main() -> None:
    """Executes the command in the sandbox."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--errno", default="EPERM", help="the error of io_uring's system calls")
    parser.add_argument("--as-nobody", metavar="DIRECTORY", help="drops root, and gives the directory to the new user")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    path: str = shutil.which(options.command[0]) or options.command[0]
    program: str | int = path
    if options.as_nobody and os.getuid() == 0:
        # The other user may be unable to reach the program's directory.
        program = os.open(path, os.O_RDONLY)
        # The interpreter of a script opens it through this descriptor.
        os.set_inheritable(program, True)
        os.chown(options.as_nobody, NOBODY, NOBODY)
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
    forbid_io_uring(getattr(errno, options.errno))
    # Python ignores these signals, and the program would inherit that.
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    os.execve(program, options.command, os.environ)


if __name__ == "__main__":
    main()
