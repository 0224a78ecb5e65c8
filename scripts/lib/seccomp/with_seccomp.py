"""Runs a command under a container seccomp profile, compiled by libseccomp as container runtimes do.

Usage: python3 with_seccomp.py PROFILE default|kill COMMAND...

With `kill`, a system call that the profile does not list kills the process, so that fallback code cannot hide the omission.
"""

import ctypes
import json
import os
import struct
import sys
from pathlib import Path
from typing import Any

KILL_PROCESS = 0x8000_0000
ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF_0000, "SCMP_ACT_ERRNO": 0x0005_0000}
OPERATORS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


def install(profile: dict[str, Any], kills: bool) -> None:
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    default = KILL_PROCESS if kills else ACTIONS[profile["defaultAction"]] | profile.get("defaultErrnoRet", 0)
    context = ctypes.c_void_p(library.seccomp_init(ctypes.c_uint32(default)))
    for rule in profile["syscalls"]:
        action = ACTIONS[rule["action"]] | rule.get("errnoRet", 0)
        if action == default:
            continue
        args = [(arg["index"], OPERATORS[arg["op"]], arg["value"], arg.get("valueTwo", 0)) for arg in rule.get("args", [])]
        packed = b"".join(struct.pack("IIQQ", *arg) for arg in args)
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            if library.seccomp_rule_add_array(context, ctypes.c_uint32(action), number, len(args), packed):
                sys.exit(f"invalid rule for {name}")
    if library.seccomp_load(context):
        sys.exit("cannot install the seccomp filter")


if __name__ == "__main__":
    install(json.loads(Path(sys.argv[1]).read_text()), sys.argv[2] == "kill")
    os.execvp(sys.argv[3], sys.argv[3:])
