"""The benchmark suites for load time, latency during background tasks, and memory use."""

import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

from lib.bench.contest import OWN, Contest
from lib.bench.latency import Client, can_isolate, find_p999_us, isolate, keep_cpus_busy
from lib.cluster import fields, wait_until
from lib.node import Connection, Node

LOADED_KEYS, SAVED_KEYS, MEMORY_KEYS = 10_000_000, 2_000_000, 2_000_000
MAX_ROUNDS = 3
DEBUG = ["--enable-debug-command", "yes"]


def read_info(node: Node, section: str) -> dict[str, str]:
    return fields(node.call("INFO", section))


def is_saving(node: Node) -> bool:
    info = read_info(node, "persistence")
    return any(info[name] == "1" for name in ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"))


def measure_loading(contest: Contest) -> None:
    """Measures the time from process start to serving, once per server. All load the same files, written by coreslot."""
    with tempfile.TemporaryDirectory() as folder:
        files = {kind: Path(folder) / kind for kind in ("RDB", "AOF")}
        with contest.start(OWN, [*DEBUG, "--aof-use-rdb-preamble", "no"], pinned=False) as maker:
            maker.call("DEBUG", "POPULATE", LOADED_KEYS, "key", 64, timeout=120)
            maker.call("SAVE", timeout=120)
            maker.call("CONFIG", "SET", "appendonly", "yes")
            wait_until("a rewrite", lambda: not is_saving(maker))
            for kind, name in (("RDB", "dump.rdb"), ("AOF", "appendonlydir")):
                files[kind].mkdir()
                shutil.move(maker.folder / name, files[kind])
        for kind in files:
            for name in contest.list_servers():
                with contest.start(name, ["--appendonly", "yes" if kind == "AOF" else "no"], files[kind]) as node:
                    contest.record("loading", f"10 million keys from {kind}, s", node.name, node.start_seconds)
                    if node.call("DBSIZE") != LOADED_KEYS:
                        raise RuntimeError(f"{node.name} has not loaded all keys")
                    node.kill()


def start_tasks(node: Node, replica: Node) -> Iterator[tuple[str, Callable[[], bool]]]:
    """Starts each background task in turn. Yields its name and a function that returns whether it is still running."""
    until = time.monotonic() + 1
    yield "nothing", lambda: time.monotonic() < until
    with keep_cpus_busy():
        until = time.monotonic() + 2
        yield "nothing, with busy CPUs", lambda: time.monotonic() < until
    node.call("BGSAVE")
    yield "a snapshot", lambda: is_saving(node)
    node.call("BGREWRITEAOF")
    yield "a rewrite", lambda: is_saving(node)
    replica.call("REPLICAOF", "127.0.0.1", node.port)
    yield "a full synchronisation", lambda: "state=online" not in read_info(node, "replication").get("slave0", "")
    wait_until("a replica", lambda: read_info(replica, "replication")["master_link_status"] == "up")
    replica.call("REPLICAOF", "NO", "ONE")


def measure_background(contest: Contest) -> None:
    """Measures one client's GET latency during background tasks, pooled over all rounds."""
    if not can_isolate():
        raise SystemExit("bench: the suite 'background' needs root and two CPUs")
    rest = ",".join(map(str, sorted(os.sched_getaffinity(0))[1:]))
    for name in contest.list_servers():
        affinity = ["--pin-cores", "no"] if name == OWN else ["--bgsave_cpulist", rest, "--aof_rewrite_cpulist", rest]
        options, times = [*DEBUG, "--repl-diskless-sync-delay", "0", *affinity], dict[str, list[float]]()
        with contest.start(name, options, pinned=False) as node, contest.start(name, options, pinned=False) as replica:
            node.call("DEBUG", "POPULATE", SAVED_KEYS, "key", 64, timeout=120)
            client = Client(node, [("GET", f"key:{number}") for number in range(0, SAVED_KEYS, 997)])
            with isolate(node, [replica]):
                for _ in range(min(contest.rounds, MAX_ROUNDS)):
                    for task, is_running in start_tasks(node, replica):
                        while is_running():
                            client.work(0.05)
                        times.setdefault(task, []).extend(client.take_times())
        for task, taken in times.items():
            contest.record("background", f"p99.9 of GET during {task}, us", node.name, find_p999_us(taken))


def read_resident(node: Node) -> int:
    return int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def rss_per_key(contest: Contest, name: str, command: bytes, count: int) -> tuple[str, float]:
    """Runs `count` commands on a new server. Returns its name and RSS growth per command. `command` has a key placeholder."""
    with contest.start(name) as node, closing(Connection(node.port)) as connection:
        before, step = read_resident(node), max(1, 100_000 // len(command))
        for first in range(0, count, step):
            numbers = range(first, min(count, first + step))
            connection.socket.sendall(b"".join(command % number for number in numbers))
            for _ in numbers:
                connection.file.readline()
        time.sleep(1)
        if node.call("DBSIZE") != count:
            raise RuntimeError(f"{node.name} did not store all keys")
        return node.name, (read_resident(node) - before) / count


def make_command(name: str, args: list[str]) -> bytes:
    """Returns an encoded command with a placeholder for a 16-byte key."""
    tail = "".join(f"${len(arg)}\r\n{arg}\r\n" for arg in args)
    return f"*{len(args) + 2}\r\n${len(name)}\r\n{name}\r\n$16\r\n%016d\r\n{tail}".encode()


def measure_memory(contest: Contest) -> None:
    """Measures memory per key from the growth of RSS."""
    hash_of_100 = make_command("HSET", [arg for n in range(100) for arg in (f"field:{n}", f"value-{n:04}")])
    pairs = [arg for n in range(5) for arg in (f"field:{n}", f"value-{n:04}")]
    expiring_hash = make_command("HSETEX", ["EX", "100000", "FIELDS", "5", *pairs])
    set_of_100 = make_command("SADD", [f"member:{n}" for n in range(100)])
    for name in contest.list_servers():
        for size in (8, 64, 256):
            server, grown = rss_per_key(contest, name, make_command("SET", ["x" * size]), MEMORY_KEYS)
            contest.record("memory", f"bytes beyond key and value of {size}", server, grown - 16 - size)
        for kind, command in (("hash", hash_of_100), ("set", set_of_100)):
            contest.record("memory", f"bytes of a {kind} of 100", *rss_per_key(contest, name, command, 30_000))
        with contest.start(name) as node:
            has_field_ttls = node.call("COMMAND", "INFO", "HSETEX")[0]
        if has_field_ttls:
            contest.record("memory", "bytes of a hash of 5 with TTLs", *rss_per_key(contest, name, expiring_hash, 300_000))
