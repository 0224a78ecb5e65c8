"""The history checker: clients that record what a cluster acknowledged, and the audit of lost writes and stale reads."""

import itertools
import random
import signal
import threading
import time
from collections import defaultdict
from contextlib import closing, suppress
from dataclasses import dataclass, field
from statistics import median

from lib.cluster import Cluster, fields, form_group, slot_of, wait_until
from lib.node import SLOTS, Connection, Node
from lib.soaks import partition

VALUES_PER_PIPELINE = 4
IDLE_SECONDS = 0.05


@dataclass
class Account:
    """The acknowledged writes and the read statistics of one hash tag."""

    tag: str
    values: list[str] = field(default_factory=list)
    count: int = 0
    stale: int = 0
    reads: int = 0
    written_at: dict[int, float] = field(default_factory=dict)  # the time of the last acknowledged write, by node port
    write_times: list[float] = field(default_factory=list)

    def record_read(self, reply: object, minimum: int) -> None:
        """Records a read of the counter, which is stale if the value is below `minimum`. Ignores error replies."""
        if not isinstance(reply, RuntimeError):
            self.reads += 1
            self.stale += int(str(reply or 0)) < minimum


def work(port: int, accounts: list[Account], pause: float) -> None:
    """Runs the client for one node until the script exits."""
    numbers = itertools.count()
    while True:
        with suppress(OSError, RuntimeError), closing(Connection(port, 60)) as connection:
            while True:
                served = accounts if connection.call("ROLE")[0] == "master" else []
                for _ in range(10):
                    served = [one for one in served if read_and_write(connection, port, one, f"{port}:{next(numbers)}")]
                    time.sleep(pause if served else IDLE_SECONDS)
                    if not served:
                        break
        time.sleep(0.1)


def read_and_write(connection: Connection, port: int, account: Account, name: str) -> bool:
    """Reads and writes once. Returns whether the node serves these keys."""
    minimum, values = account.count, [f"{name}:{each}" for each in range(VALUES_PER_PIPELINE)]
    adds = [("SADD", f"{{{account.tag}}}", value) for value in values]
    read, counted, *added = connection.pipeline([("GET", account.tag), ("INCR", account.tag), *adds])
    account.record_read(read, minimum)
    account.values += [value for value, reply in zip(values, added, strict=True) if reply == 1]
    if isinstance(counted, int):
        account.record_read(counted, minimum + 1)
        account.count, account.written_at[port] = max(account.count, counted), time.monotonic()
        account.write_times.append(account.written_at[port])
    return isinstance(counted, int)


class Trial:
    """A cluster or a group under load."""

    def __init__(self, nodes: list[Node], primaries: int, pause: float, is_group: bool = False) -> None:
        self.nodes, self.primaries, self.written, self.is_group = nodes, primaries, 0, is_group
        if is_group:
            form_group(nodes)
        else:
            Cluster(nodes, primaries)
        tags = {slot_of(str(number)) * primaries // SLOTS: str(number) for number in range(200)}
        self.accounts = [Account(tag) for tag in tags.values()]
        self.lost: dict[str, list[int]] = defaultdict(list)
        self.pauses: dict[str, list[float]] = defaultdict(list)
        for node in nodes:
            threading.Thread(target=work, args=(node.port, self.accounts, pause), daemon=True).start()
        self.settle()

    def owner(self, account: Account) -> Node:
        return max(self.nodes, key=lambda node: account.written_at.get(node.port, 0))

    def rows(self, node: Node) -> str:
        """Returns CLUSTER NODES, which a group shows only on request."""
        route = [("CLIENT", "ROUTE", "direct")] if self.is_group else []
        with closing(Connection(node.port)) as connection:
            return str(connection.pipeline([*route, ("CLUSTER", "NODES")])[-1])

    def settle(self) -> None:
        """Waits until no node is flagged as failing, all replicas are online, and writes succeed for every hash tag."""

        def is_healthy() -> bool:
            infos = [fields(node.call("INFO", "replication")) for node in self.nodes]
            linked = sum("state=online" in text for info in infos if info["role"] == "master" for text in info.values())
            is_linked = linked == len(self.nodes) - self.primaries
            return is_linked and not any("fail" in self.rows(node) for node in self.nodes)

        wait_until("a healthy cluster", is_healthy)
        since = time.monotonic() + 0.1
        wait_until("writes", lambda: all(max(one.written_at.values(), default=0) > since for one in self.accounts))

    def inject_fault(self, kind: str, node: Node) -> None:
        if kind == "kill":
            node.kill()
        elif kind == "stop":
            node.process.send_signal(signal.SIGSTOP)
        else:
            partition.cut(self.nodes.index(node))

    def heal(self, kind: str, node: Node, account: Account) -> None:
        if kind == "kill":
            node.start()
        elif kind == "stop":
            # Queue a read, so that it is the first request that the node sees when it resumes.
            with closing(Connection(node.port)) as connection:
                minimum = account.count
                connection.socket.sendall(f"GET {account.tag}\r\n".encode())
                node.process.send_signal(signal.SIGCONT)
                with suppress(*[ConnectionError] * self.is_group):  # a group's former primary closes its clients
                    account.record_read(connection.exchange(b"", 1)[0], minimum)
        else:
            partition.cut(self.nodes.index(node), is_cut=False)

    def fail_over(self, kind: str, accounts: list[Account]) -> None:
        """Injects a fault into the primaries of `accounts`, and removes it after the failover."""
        victims, began = [(account, self.owner(account)) for account in accounts], time.monotonic()
        for _, node in victims:
            self.inject_fault(kind, node)
        wait_until(f"failover after a {kind}", lambda: all(self.owner(account) is not node for account, node in victims))
        self.pauses[kind].append(time.monotonic() - began)
        for account, node in victims:
            self.heal(kind, node, account)
        self.settle()
        self.lost[kind] += map(self.audit, accounts)

    def upgrade(self, node: Node, program: str) -> None:
        """Restarts a node with another binary."""
        node.process.terminate()
        node.process.wait()
        node.command[0] = program
        node.start()
        self.settle()

    def move(self, kind: str, rng: random.Random) -> None:
        """Injects a fault into a migration's source or target. The fault may or may not last long enough for a failover."""
        account = rng.choice(self.accounts)
        source, slot = self.owner(account), slot_of(account.tag)
        target = rng.choice([node for node in self.nodes if node is not source and node.call("ROLE")[0] == "master"])
        command = ("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
        wait_until("the migration to start", lambda: source.call(*command))
        time.sleep(rng.expovariate(100))
        self.inject_fault(kind, victim := rng.choice([source, target]))
        time.sleep(rng.choice([0.1, 2.5]))
        self.heal(kind, victim, account)
        self.settle()
        self.lost[f"{kind} in a move"].append(sum(map(self.audit, self.accounts)))

    def audit(self, account: Account) -> int:
        """Returns the number of lost values among those acknowledged since the last audit."""
        values, found = account.values[:], list[int]()

        def read_values() -> bool:
            found[:] = self.owner(account).call("SMISMEMBER", f"{{{account.tag}}}", "", *values)[1:]
            return True

        wait_until("a successful read of the values", read_values)
        del account.values[: len(values)]
        self.written += len(values)
        with suppress(RuntimeError):  # best effort: this only keeps the sets small
            self.owner(account).call("SREM", f"{{{account.tag}}}", "", *values)
        return found.count(0)

    def report(self) -> int:
        """Prints a summary. Returns the total of lost writes and stale reads."""
        total = sum(map(sum, self.lost.values())) + sum(map(self.audit, self.accounts))
        for kind, lost in self.lost.items():
            pause = f"; served again after {median(self.pauses[kind]):.2f} s" if self.pauses[kind] else ""
            print(f"{len(lost):5} x {kind}: {sum(map(bool, lost))} lost values, median {median(lost)}, most {max(lost)}{pause}")
        stale, reads = sum(one.stale for one in self.accounts), sum(one.reads for one in self.accounts)
        print(f"{total} of {self.written} acknowledged values lost, {stale} of {reads} counts stale")
        return total + stale
