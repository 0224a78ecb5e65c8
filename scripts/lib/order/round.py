"""One round: load and disturbances on a new pair of nodes, followed by all checks."""

import asyncio
import time
from collections.abc import Sequence
from itertools import cycle
from random import Random

from lib.link import Deadline, Link, Push
from lib.order import disturbances, lua, pushes, replay, serial, servers, workloads
from lib.order.clients import Client, Scene
from lib.order.log import Log
from lib.order.workloads import WORKLOADS, Maker

OBSERVERS = ("readers", "events", "tracking")
PARTS = (*WORKLOADS, *disturbances.REPEATED, *disturbances.ONCE, "endless", *OBSERVERS)
WRITERS = 9
MIX_SECONDS = 0.25
COUNTERS = ("multiplexing_api", "hops", "guest_turns", "core_clients_moved", "shard_locks", "expired_keys", "evicted_keys")


class Round:
    def __init__(self, scene: Scene, parts: Sequence[str]) -> None:
        self.scene = scene
        self.parts = parts
        self.summary = ""
        self._mix: list[Maker] = []
        self._subscribers: dict[str, Link] = {}
        self._trackers: list[tuple[Client, bool, pushes.Trace]] = []

    async def run(self, seconds: float) -> None:
        scene = self.scene
        try:
            await servers.join(scene.nodes, scene.cluster)
            admin = await scene.client("admin")
            await self._prepare(admin)
            async with asyncio.TaskGroup() as tasks:
                await self._start_clients(tasks)
                await self._disturb(admin, seconds)
                scene.running = False
            await self._settle(admin)
            self._check()
            if "endless" in self.parts:
                await disturbances.endless_script(admin)
        finally:
            for link in scene.links:
                link.close()

    async def _prepare(self, admin: Client) -> None:
        scene = self.scene
        for node in scene.nodes if "events" in self.parts else ():
            self._subscribers[node] = await scene.link(node)
            await self._subscribers[node].call("PSUBSCRIBE", "*")
        # Valkey's clock stands still in a script, so scripts count loops. CPU time does not depend on the machine's load.
        loops = 5_000_000
        before = scene.nodes["primary"].cpu_seconds()
        await admin.link.call("EVAL", lua.SPIN, 0, "-", loops)
        scene.loops_per_ms = int(loops / max(1000 * (scene.nodes["primary"].cpu_seconds() - before), 5))
        await admin.run([op for key in scene.all_keys("n") for op in workloads.increment(admin, [key])])
        await admin.run([op for key in scene.all_keys("r") for op in workloads.store(admin, [key])])
        await self._flush(admin, "start")

    async def _start_clients(self, tasks: asyncio.TaskGroup) -> None:
        scene = self.scene
        tasks.create_task(self._vary_mix())
        for node in scene.nodes:
            tasks.create_task(self._vary_threads(node))
        for _ in range(WRITERS):
            tasks.create_task(self._load([await scene.client("w")], self._mix, (1, 4, 16, 64)))
        for _ in range(2 if "blocking" in self.parts else 0):
            tasks.create_task(self._load([await scene.client("consumer")], [workloads.block], (1, 2)))
        for node in scene.nodes:
            if "readers" in self.parts:
                tasks.create_task(self._load([await scene.client("reader", node)], workloads.READS, (4, 24)))
                tasks.create_task(self._load([await scene.client("pool", node) for _ in range(4)], workloads.READS, (1,)))
            for broadcast in (False, True) if "tracking" in self.parts else ():
                tasks.create_task(self._load([await self._tracker(node, broadcast)], workloads.READS, (1, 1, 6)))

    async def _tracker(self, node: str, broadcast: bool) -> Client:
        client = await self.scene.client("bcast" if broadcast else "tracker", node)
        trace: pushes.Trace = []

        def invalidate(push: Push) -> None:
            may_flush = node == "primary" and "busy" in self.scene.states
            client.expect(push[1] is not None or may_flush, "invalidation-flush", client.name)
            trace.extend(push[1] or pushes.cache_after(trace))

        client.on_reply = trace.append
        client.link.on_push = invalidate
        await client.link.call("HELLO", 3)
        await client.link.call("CLIENT", "TRACKING", "ON", *["BCAST"] * broadcast)
        self._trackers.append((client, broadcast, trace))
        return client

    async def _vary_mix(self) -> None:
        """Mostly runs a few workloads at a time, because constant locking would hide the races between the other paths."""
        random = Random(self.scene.seed)
        names = [name for name in WORKLOADS if name in self.parts] or ["single"]
        lock_free = [name for name in names if name in ("single", "split", "transactions", "blocking")] or names
        while self.scene.running:
            few = random.sample(names, min(3, len(names)))
            self._mix[:] = [maker for name in random.choice((names, lock_free, few, few)) for maker in WORKLOADS[name]]
            await asyncio.sleep(MIX_SECONDS)

    async def _vary_threads(self, node: str) -> None:
        """Switches between few and many threads. The load alone would keep them all active."""
        link = await self.scene.link(node)
        random = Random(f"{self.scene.seed} {node}")
        while self.scene.running:
            # Valkey and earlier releases reply with an error, and so does a node with a busy script.
            await link.pipeline([("DEBUG", "ACTIVE-CORES", random.choice((1, 1, 2, 0, 128)))])
            await asyncio.sleep(random.uniform(0, 2 * MIX_SECONDS))
        await link.pipeline([("DEBUG", "ACTIVE-CORES", 0)])

    async def _load(self, pool: list[Client], makers: Sequence[Maker], depths: Sequence[int]) -> None:
        clients = cycle(pool)
        while self.scene.running:
            client = next(clients)
            operations = workloads.pipeline(client, makers, client.random.choice(depths))
            await client.run(operations)
            # Readers of a node whose writers wait would otherwise use all the CPU time.
            if makers is workloads.READS and client.random.random() < len(operations) / 8:
                await asyncio.sleep(0.01)

    async def _disturb(self, admin: Client, seconds: float) -> None:
        """Runs each selected disturbance at least once, however long that takes."""
        began = time.monotonic()
        repeated = [run for name, run in disturbances.REPEATED.items() if name in self.parts]
        while True:
            for run in admin.random.sample(repeated, len(repeated)):
                await run(admin)
            await asyncio.sleep(0.5)
            if time.monotonic() > began + seconds * 0.7:
                break
        for name, run in disturbances.ONCE.items():
            if name in self.parts:
                await run(admin)
        await asyncio.sleep(began + seconds - time.monotonic())

    async def _flush(self, admin: Client, marker: str) -> None:
        """Writes a key with each hash tag, and waits until they have reached both AOFs and both subscribers."""
        keys = [tag + marker for tag in self.scene.tags]
        await admin.run([op for key in keys for op in workloads.store(admin, [key])])
        for name, node in self.scene.nodes.items():
            deadline = Deadline(f"the {marker} markers in the {name}'s AOF and events")
            while servers.appended(node).count(f"}}{marker}\r\n".encode()) < len(keys):
                await deadline.pause()
            while name in self._subscribers and sum(m[2].endswith(marker) for m in self._subscribers[name].received) < len(
                keys
            ):
                await deadline.pause()

    async def _settle(self, admin: Client) -> None:
        await admin.link.pipeline([("DEL", key) for key in self.scene.all_keys("volatile")])
        await self._flush(admin, "end")
        keys = self.scene.all_keys("r") + self.scene.all_keys("n")
        final = dict(zip(keys, await admin.link.pipeline([("GET", key) for key in keys]), strict=True))
        for client, _, trace in self._trackers:
            deadline = Deadline("invalidations", 3)
            try:
                while stale := pushes.cache_after(trace).items() - final.items():
                    await client.link.call("PING")
                    await deadline.pause()
            except TimeoutError:
                client.expect(False, "invalidation-lost", f"{client.name} still caches {stale}")
        info = await admin.link.info("everything")
        self.summary = " ".join(f"{name}={info[name]}" for name in COUNTERS if name in info)

    def _check(self) -> None:
        scene = self.scene
        for name, node in scene.nodes.items():
            log = Log(name, scene.operations, scene.violations)
            if not log.check(servers.appended(node)):
                continue
            serial.check(log)
            if name in self._subscribers:
                messages = [(message[2], message[3]) for message in self._subscribers[name].received]
                pushes.check_events(log, messages, scene.cluster)
            for client, broadcast, trace in self._trackers:
                if client.node == name and not broadcast:
                    pushes.check_invalidations(log, trace)
        replay.check(scene.nodes, scene.violations)
