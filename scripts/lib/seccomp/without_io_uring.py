"""Runs a command under a seccomp filter that fails io_uring_setup, as container runtimes do.

Usage: python3 without_io_uring.py EPERM|ENOSYS|... COMMAND...
"""

import ctypes
import errno
import os
import struct
import sys

IO_URING_SETUP = 425  # on x86-64 and aarch64
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
RETURN_ERRNO, ALLOW = 0x0005_0000, 0x7FFF_0000
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, MODE_FILTER = 22, 38, 2


def prctl(*arguments: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(*map(ctypes.c_ulong, arguments)):
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")


def install_filter(error: int) -> None:
    program = [(LOAD_WORD, 0, 0, 0), (JUMP_IF_EQUAL, 0, 1, IO_URING_SETUP)]
    program += [(RETURN, 0, 0, RETURN_ERRNO | error), (RETURN, 0, 0, ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    header = ctypes.create_string_buffer(struct.pack("HP", len(program), ctypes.addressof(code)))
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    prctl(PR_SET_SECCOMP, MODE_FILTER, ctypes.addressof(header), 0, 0)


if __name__ == "__main__":
    install_filter(getattr(errno, sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])
