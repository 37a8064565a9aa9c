"""Usage: forbid_call.py SYSTEM_CALL COMMAND…  Runs the command under a seccomp filter that kills it for that system call."""

import ctypes
import os
import sys

ALLOW, KILL_PROCESS = ctypes.c_uint32(0x7FFF0000), ctypes.c_uint32(0x80000000)

call, *command = sys.argv[1:]
# apt itself depends on this library.
library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
assert library.seccomp_rule_add(rules, KILL_PROCESS, library.seccomp_syscall_resolve_name(call.encode()), 0) == 0
assert library.seccomp_load(rules) == 0
os.execvp(command[0], command)
