"""Events that happen under load. They run one at a time, so each knows that no other holds or refuses its commands."""

import asyncio
import signal
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

from lib.link import Deadline, Link
from lib.order import lua, workloads
from lib.order.clients import Client
from lib.order.history import Effect, Outcome
from lib.order.log import FILLER
from lib.order.servers import BUSY_THRESHOLD

ADMINISTRATOR_SECONDS = 15


async def _wait_until_gone(admin: Link, ids: list[int], seconds: float) -> None:
    deadline = Deadline("closed connections to leave CLIENT LIST", seconds)
    while await admin.call("CLIENT", "LIST", "ID", *ids):
        await deadline.pause()


async def lag(admin: Client) -> None:
    """Stops the replica, so that its readers then race with a backlog."""
    process = admin.scene.nodes["replica"].process
    process.send_signal(signal.SIGSTOP)
    try:
        await asyncio.sleep(admin.random.uniform(0.1, 0.4))
    finally:
        process.send_signal(signal.SIGCONT)


async def disconnect(admin: Client) -> None:
    """Ends connections in every way, with a pipeline in flight."""
    ids = []
    for way in ("close", "reset", "kill", "half-close"):
        client = await admin.scene.client(way)
        ids.append(await client.link.call("CLIENT", "ID"))
        operations = workloads.pipeline(client, workloads.BLIND_WRITES, 25)
        client.send(operations)
        if way == "reset":
            linger = struct.pack("ii", 1, 0)
            client.link.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        elif way == "kill":
            await admin.link.call("CLIENT", "KILL", "ID", ids[-1])
        elif way == "half-close":
            client.link.transport.write_eof()
            await client.receive(operations)
        client.link.close()
    await _wait_until_gone(admin.link, ids, 30)


async def pause(admin: Client) -> None:
    await admin.link.call("CLIENT", "PAUSE", 30, admin.random.choice(("WRITE", "ALL")))
    await admin.run(workloads.write(admin))
    # Each core ends the pause on its own tick. Until then, its clients look blocked to `chain`.
    await admin.link.call("CLIENT", "UNPAUSE")


async def abandon(admin: Client) -> None:
    """Pauses writes. Clients then send writes and pops, and give up."""
    clients = [await admin.scene.client("quitter") for _ in range(6)]
    ids = await asyncio.gather(*(client.link.call("CLIENT", "ID") for client in clients))
    jobs = {client: workloads.push(admin, f"{client.tags(1)[0]}list:{client.name}")[0] for client in clients[:2]}
    await admin.run(list(jobs.values()))
    await admin.link.call("CLIENT", "PAUSE", 600_000, "WRITE")
    for client in clients:
        if client in jobs:
            _, key, value = jobs[client].writes[0]
            operations = workloads.pop(client, [key], 0)
            operations[0].writes = [Effect("lpop", key, value)]
        else:
            operations = workloads.pipeline(client, workloads.BLIND_WRITES, client.random.choice((1, 5)))
        for operation in operations:
            operation.outcome = Outcome.ABANDONED
        client.send(operations)
    await asyncio.sleep(admin.random.choice((0, 0.02)))
    for client in clients:
        client.link.close()
    # A server that has answered 50 of these polls has had its chance to notice.
    with suppress(TimeoutError):
        await _wait_until_gone(admin.link, ids, 0.5)
    await admin.link.call("CLIENT", "UNPAUSE")


async def chain(admin: Client) -> None:
    """Pushes an element through two blocked BLMOVEs to a blocked BLPOP. The pusher's next command must not get it."""
    clients = [await admin.scene.client("waiter") for _ in range(3)]
    keys = [f"{tag}list:{clients[0].name}:{index}" for index, tag in enumerate(admin.tags(4))]
    waits = [workloads.move(clients[0], keys[:2], 0), workloads.move(clients[1], keys[1:3], 0)]
    waits.append(workloads.pop(clients[2], keys[2 : admin.random.choice((3, 4, 4))], 0))
    ids = await asyncio.gather(*(client.link.call("CLIENT", "ID") for client in clients))
    for client, wait in zip(clients, waits, strict=True):
        client.send(wait)
    for number in ids:
        await admin.link.wait_for("flags=b", "CLIENT", "LIST", "ID", number)
    (push,) = workloads.push(admin, keys[0])
    pops = {key: workloads.pop(admin, [key], None)[0] for key in admin.random.sample(keys[:3], 3)}
    await admin.run([push, *pops.values()])
    for key, pop in pops.items():
        admin.expect(pop.reply is None, "wake-order", *(wait[0] for wait in waits), push, pop)
        if pop.reply is not None:
            await admin.run(workloads.push(admin, key))
    for client, wait in zip(clients, waits, strict=True):
        await client.receive(wait)
        client.link.close()


async def long_script(admin: Client) -> None:
    """Pipelines a DEL behind a script that reads the key, computes for over a second and then writes."""
    first, *rest = workloads.own_keys(admin, "EVAL", 1300 * admin.scene.loops_per_ms)
    await admin.run([first])
    await admin.run(rest)


@asynccontextmanager
async def _low_busy_threshold(admin: Client) -> AsyncIterator[None]:
    with admin.scene.primary_may_be("busy"):
        await admin.link.call("CONFIG", "SET", "busy-reply-threshold", 50)
        yield
        await admin.link.wait_for("'OK'", "CONFIG", "SET", "busy-reply-threshold", BUSY_THRESHOLD)
        await admin.link.wait_for("[1]", "EVAL", "redis.call(ARGV[1]) return 1", 0, "DBSIZE")


async def busy(admin: Client) -> None:
    """Runs scripts past the busy threshold: one that writes and finishes, and one that reads and is killed."""
    client = await admin.scene.client("busy")
    async with _low_busy_threshold(admin):
        script = workloads.write_script(client, admin.random.randrange(3), loops=150 * admin.scene.loops_per_ms)
        await client.run(script + workloads.pipeline(client, workloads.BLIND_WRITES, 5))
        script = workloads.plain(client, "EVAL", lua.ENDLESS_READ, 1, *client.keys("r", 1))
        running = asyncio.create_task(client.run(script + workloads.pipeline(client, workloads.BLIND_WRITES, 5)))
        while not (await asyncio.wait([running], timeout=0.08))[0]:
            await admin.link.pipeline([("SCRIPT", "KILL")])
        await running
    client.link.close()


async def evict(admin: Client) -> None:
    """Adds keys with a TTL, and sets `maxmemory` so that about half of them must go."""
    size = 100_000
    keys = admin.scene.all_keys(FILLER)
    fill = [command for key in keys for command in workloads.multi(("SETRANGE", key, size, "x"), ("EXPIRE", key, 86400))]
    await admin.link.pipeline(fill)
    info = await admin.link.info("memory")
    used = int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])
    with admin.scene.primary_may_be("full"):
        await admin.link.call("CONFIG", "SET", "maxmemory", used - size * len(keys) // 2)
        for _ in range(4):
            await admin.link.pipeline(fill)
            await asyncio.sleep(0.03)
        await admin.link.call("CONFIG", "SET", "maxmemory", 0)
        # A key whose partner was evicted stays until it expires.
        await asyncio.sleep(2 * max(workloads.TTLS_MS) / 1000)


async def endless_script(admin: Client) -> None:
    """Runs a script that writes and never ends, among MSETs. An administrator must be able to log in and stop the primary."""
    scene = admin.scene
    writers = [await scene.client("writer") for _ in range(4)]
    await admin.link.call("CONFIG", "SET", "busy-reply-threshold", 100, "requirepass", "secret")
    for client in (admin, *writers):
        await client.link.call("AUTH", "secret")
    for turn in range(10):
        for client in writers:
            client.link.send(workloads.write(client, 3)[0].commands[0] for _ in range(50))
        if turn == 3:
            admin.link.send([("EVAL", lua.ENDLESS_WRITE, 1, *admin.keys("r", 1))])
        await asyncio.sleep(0.003)
    await asyncio.sleep(0.2)
    step = "AUTH"
    try:
        async with asyncio.timeout(ADMINISTRATOR_SECONDS):
            link = await scene.link()
            await link.call("AUTH", "secret")
            step = "SCRIPT KILL"
            await link.wait_for("UNKILLABLE", "SCRIPT", "KILL")
            step = "PING"
            await link.pipeline([("PING",)])
            step = "SHUTDOWN NOSAVE"
            link.send([("SHUTDOWN", "NOSAVE", "NOW")])  # Without NOW, Valkey can wait for its replica forever.
            while scene.nodes["primary"].alive():
                await asyncio.sleep(0.02)
    except TimeoutError:
        admin.expect(False, "no-reply", f"{step} on a new connection, for {ADMINISTRATOR_SECONDS} s")


Disturbance = Callable[[Client], Awaitable[None]]
REPEATED: dict[str, Disturbance] = {"lag": lag, "disconnect": disconnect, "pause": pause, "abandon": abandon, "chain": chain}
# These run once, late in a round, because they stop the load or cause errors.
ONCE: dict[str, Disturbance] = {"long": long_script, "busy": busy, "eviction": evict}
