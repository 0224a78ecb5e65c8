"""The pytest plugin of scripts/check/search-suites.

It replaces `testcontainers` by the server on $SUITE_PORT, refuses connections to other processes, and appends each result to
the file $SUITE_RESULTS.
"""

import json
import os
import socket
import sys
from types import ModuleType
from typing import Any

HOST = "127.0.0.1"
PORT = int(os.environ["SUITE_PORT"])
# Some tests start an HTTP server of their own.
allowed = {(HOST, PORT)}


class Container:
    """Stands for both a RedisContainer and a DockerCompose. Starting one empties the server."""

    def __init__(self, *_: object, **__: object) -> None:
        pass

    def start(self) -> "Container":
        with socket.create_connection((HOST, PORT)) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            assert connection.recv(100) == b"+OK\r\n"
        return self

    def stop(self, *_: object) -> None:
        pass

    __enter__ = start
    __exit__ = stop

    def get_container_host_ip(self) -> str:
        return HOST

    def get_exposed_port(self, _: int) -> int:
        return PORT

    def get_service_host_and_port(self, *_: object) -> tuple[str, int]:
        return HOST, PORT


def refuse_other_addresses(event: str, args: tuple[Any, ...]) -> None:
    """Keeps the tests that name a fixed port from flushing whichever server has it."""
    if event == "socket.bind":
        allowed.add(args[1][:2])
    if event == "socket.connect" and args[1][:2] not in allowed:
        raise ConnectionRefusedError("not the server under test")
    if event == "socket.getaddrinfo" and args[0] not in (HOST, "localhost"):
        raise socket.gaierror(socket.EAI_NONAME, "not the server under test")


def pytest_runtest_logreport(report: Any) -> None:
    if report.when == "call" or not report.passed:
        crash = getattr(report.longrepr, "reprcrash", None)
        details = crash.message if crash else report.longrepr[2] if report.skipped else report.longreprtext
        with open(os.environ["SUITE_RESULTS"], "a", encoding="utf-8") as file:
            print(json.dumps([report.nodeid, report.passed, details]), file=file)


def pytest_collectreport(report: Any) -> None:
    if not report.passed:
        pytest_runtest_logreport(report)


for name in ("testcontainers", "testcontainers.compose", "testcontainers.redis"):
    sys.modules[name] = ModuleType(name)
    vars(sys.modules[name]).update(DockerCompose=Container, RedisContainer=Container)
sys.addaudithook(refuse_other_addresses)
