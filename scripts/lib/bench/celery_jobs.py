"""Starts a Celery worker, and prints how many seconds it takes to complete the given number of jobs."""

import subprocess
import sys
import time

from lib.clients.jobs import job


def main() -> None:
    count = int(sys.argv[1])
    command = [sys.executable, "-m", "lib.clients.jobs"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            job.delay(0).get(timeout=60)
            began = time.monotonic()
            results = [job.delay(number) for number in range(count)]
            assert [result.get(timeout=60) for result in results] == [2 * number for number in range(count)]
            print(time.monotonic() - began)
        finally:
            worker.kill()


if __name__ == "__main__":
    main()
