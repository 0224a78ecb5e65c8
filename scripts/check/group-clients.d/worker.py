"""The Python workers of scripts/check/group-clients, which documents the arguments and the output."""

import importlib
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable


def say(line: str) -> None:
    """Prints a line, bypassing Celery's redirection of sys.stdout."""
    os.write(1, f"{line}\n".encode())


def echo(number: int) -> None:
    say(f"done {number}")


def repeat(write: Callable[[int], object], interval: float) -> None:
    for number in itertools.count():
        try:
            write(number)
            say(f"ok {number}")
        except Exception as error:
            say(f"error {error!r}")
        time.sleep(interval)


def main() -> None:
    client, name, *ports = sys.argv[1:]
    if client == "redis-py":
        sentinel = importlib.import_module("redis").Sentinel([("127.0.0.1", int(port)) for port in ports])
        primary = sentinel.master_for(name)
        repeat(lambda number: primary.sadd(client, number), 0.01)
    else:
        app = importlib.import_module("celery").Celery(broker=";".join(f"sentinel://127.0.0.1:{port}" for port in ports))
        app.conf.broker_transport_options = {"master_name": name}
        job = app.task(echo, name="echo", lazy=False)
        threading.Thread(target=repeat, args=(job.delay, 0.05), daemon=True).start()
        app.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=ERROR"])


if __name__ == "__main__":
    main()
