"""Clients that record their operations, and the state that they share during a round."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any

from lib.link import Error, Link
from lib.node import Node
from lib.order import refusals
from lib.order.history import Operation, Outcome, Violations

TAGS = 12
KEYS_PER_TAG = 3


class Scene:
    def __init__(self, nodes: dict[str, Node], cluster: bool, seed: int, violations: Violations) -> None:
        self.nodes = nodes
        self.cluster = cluster
        self.seed = seed
        self.violations = violations
        self.tags = [f"{{{number}}}" for number in Random(seed).sample(range(100), TAGS)]
        self.operations: list[Operation] = []
        self.links: list[Link] = []
        self.running = True
        # The time until which the primary is in each state that has begun.
        self.states: dict[refusals.State, float] = {}
        self.loops_per_ms = 0
        # Requests are sent at even times. Replies get the odd time before the next request.
        self.clock = 0

    @contextmanager
    def primary_may_be(self, state: refusals.State) -> Iterator[None]:
        self.states[state] = math.inf
        yield
        self.states[state] = self.clock

    def states_during(self, operation: Operation) -> set[refusals.State]:
        """Returns the states in which an operation may have found its node. Call it when the reply arrives."""
        return {state for state, until in self.states.items() if operation.node == "primary" and operation.sent <= until}

    def all_keys(self, family: str) -> list[str]:
        return [f"{tag}{family}:{index}" for tag in self.tags for index in range(KEYS_PER_TAG)]

    async def link(self, node: str = "primary") -> Link:
        link = await Link.open(self.nodes[node].port)
        self.links.append(link)
        if self.cluster and node == "replica":
            await link.call("READONLY")
        return link

    async def client(self, role: str, node: str = "primary") -> Client:
        link = await self.link(node)
        return Client(self, f"{role}{self.links.index(link)}", node, link)


class Client:
    def __init__(self, scene: Scene, name: str, node: str, link: Link) -> None:
        self.scene = scene
        self.name = name
        self.node = node
        self.link = link
        self.random = Random(f"{scene.seed} {name}")
        # The values of the keys that only this client writes.
        self.own: dict[str, str] = {}
        self.on_reply: Callable[[Operation], None] = lambda _: None
        self._count = 0
        self._previous: Operation | None = None

    def tags(self, count: int, declared: bool = True) -> list[str]:
        """Picks the hash tags for one operation. In a cluster, only undeclared keys can be in different slots."""
        if (self.scene.cluster and declared) or self.random.random() < 0.25:
            return [self.random.choice(self.scene.tags)] * count
        return self.random.sample(self.scene.tags, count)

    def keys(self, family: str, count: int, declared: bool = True) -> list[str]:
        """Picks distinct shared keys, in the order of their suffixes."""
        suffixes = sorted(self.random.sample(range(KEYS_PER_TAG), count))
        return [f"{tag}{family}:{suffix}" for tag, suffix in zip(self.tags(count, declared), suffixes, strict=True)]

    def begin(self) -> Operation:
        """Returns an empty operation. Operations must be sent in the order of their creation."""
        self._count += 1
        return Operation(self.name, self._count, node=self.node)

    def expect(self, holds: bool, kind: str, *lines: object) -> None:
        if not holds:
            self.scene.violations.add(self.node, kind, *lines)

    def send(self, operations: Sequence[Operation]) -> None:
        self.scene.clock += 2
        for operation in operations:
            operation.sent = self.scene.clock
        self.scene.operations += operations
        self.link.send(command for operation in operations for command in operation.commands)

    async def receive(self, operations: Sequence[Operation]) -> None:
        for operation in operations:
            try:
                replies = [await self.link.reply() for _ in operation.commands]
            except (TimeoutError, ConnectionError) as error:
                raise RuntimeError(f"{error!r} at {operation}") from None
            operation.reply = replies[-1]
            operation.received = self.scene.clock + 1
            previous, self._previous = self._previous, operation
            if isinstance(operation.reply, Error):
                operation.outcome = Outcome.REFUSED
                states = self.scene.states_during(operation)
                self.expect(refusals.are_explained(operation, replies, states, previous), "error", operation, replies)
                continue
            operation.outcome = Outcome.DONE
            parts: list[Any] = operation.reply if isinstance(operation.reply, list) else []
            if any(isinstance(part, Error) for part in replies + parts):
                self.expect(False, "error", operation, replies)
            elif operation.interpret:
                operation.interpret(operation.reply)
            operation.interpret = None
            self.on_reply(operation)

    async def run(self, operations: Sequence[Operation]) -> None:
        self.send(operations)
        await self.receive(operations)
