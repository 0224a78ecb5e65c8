"""Sends commands of all types to a node, so that a profile-guided build does not treat them as cold. Usage: train.py PORT"""

import sys
from random import Random

from lib.soaks.client import Client
from lib.soaks.mix import Mix

ROUNDS, PIPELINES, DEPTH = 10, 600, 16


def main() -> None:
    mix = Mix(Random(1), keys=100)
    makers = [maker for maker in mix.makers if maker != mix.make_blocking]
    with Client(int(sys.argv[1])) as client:
        for _ in range(ROUNDS):
            client.call("FLUSHALL")
            for _ in range(PIPELINES):
                client.pipeline([mix.random.choice(makers)() for _ in range(DEPTH)])
            client.pipeline([["INFO", "everything"], ["DEBUG", "RELOAD"]])


if __name__ == "__main__":
    main()
