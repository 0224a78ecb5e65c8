"""Generates administrative commands for `mix.py`, which may place them in any pipeline, transaction or script.

Only `FLUSHALL` and similar commands remove other clients' data, and they are generated only if the caller allows it.
"""

from __future__ import annotations

from random import Random

USERS = 4
LIBRARIES = 3
LIBRARY = """#!lua name={name}
redis.register_function('{name}', function(keys, args) return redis.call('incrby', keys[1], {step}) end)"""
# Each setting's name, an unusual value and its normal value.
SETTINGS = (
    ("hash-max-listpack-entries", "4", "128"),
    ("zset-max-listpack-entries", "4", "128"),
    ("list-max-listpack-size", "3", "-2"),
    ("set-max-intset-entries", "2", "512"),
    ("slowlog-log-slower-than", "0", "10000"),
    ("latency-monitor-threshold", "1", "0"),
    ("lazyfree-lazy-user-del", "yes", "no"),
    ("rdbcompression", "no", "yes"),
    ("timeout", "100", "0"),
    ("notify-keyspace-events", "KEA", ""),
)
SECTIONS = ("server", "clients", "memory", "persistence", "stats", "replication", "keyspace", "everything", "commandstats")


class Administration:
    """Generates administrative commands. `flushes` sets what may be flushed: "nothing", "databases" or "all". With "all",
    clients may also be paused."""

    def __init__(self, random: Random, databases: int, flushes: str) -> None:
        self.random, self.databases, self.flushes = random, databases, flushes

    def command(self, key: str) -> list[str]:
        """Returns the next command, using `key` if it needs one."""
        family = self.random.choice(
            (self._introspection, self._introspection, self._clients, self._settings, self._acl, self._saving, self._scripts)
        )
        return [str(arg) for arg in (family() if self.random.random() < 0.8 else self._functions(key))]

    def flush_command(self) -> list[str]:
        """Returns a command that flushes or swaps databases, or DBSIZE if that is not allowed."""
        how = self.random.choice(("ASYNC", "SYNC"))
        some = [
            ["FLUSHDB"],
            ["FLUSHDB", how],
            ["SWAPDB", "0", "1"],
            ["SWAPDB", "1", "2"],
            ["EVAL", "return redis.call('FLUSHDB')", "0"],
        ]
        every = [["FLUSHALL"], ["FLUSHALL", how], ["EVAL", "return redis.call('FLUSHALL')", "0"]]
        choices = (some if self.databases > 1 else []) if self.flushes == "databases" else every + some[:2]
        return ["DBSIZE"] if self.flushes == "nothing" or not choices else self.random.choice(choices)

    def _introspection(self) -> tuple[object, ...]:
        return self.random.choice(
            (
                ("DBSIZE",),
                ("INFO",),
                ("INFO", self.random.choice(SECTIONS)),
                ("ROLE",),
                ("TIME",),
                ("PING",),
                ("COMMAND", "COUNT"),
                ("COMMAND", "INFO", "get"),
                ("MEMORY", "STATS"),
                ("SLOWLOG", "GET", 3),
                ("SLOWLOG", "RESET"),
                ("LATENCY", "LATEST"),
                ("LATENCY", "RESET"),
                ("PUBSUB", "CHANNELS"),
                ("OBJECT", "HELP"),
                ("DEBUG", "SLEEP", 0.002),
            )
        )

    def _clients(self) -> tuple[object, ...]:
        if self.flushes == "all" and self.random.random() < 0.3:  # other rounds test CLIENT PAUSE, so do not interfere
            return self.random.choice(
                (("CLIENT", "PAUSE", self.random.randint(1, 20), self.random.choice(("ALL", "WRITE"))), ("CLIENT", "UNPAUSE"))
            )
        return self.random.choice(
            (
                ("CLIENT", "LIST"),
                ("CLIENT", "INFO"),
                ("CLIENT", "ID"),
                ("CLIENT", "SETNAME", "somebody"),
                ("CLIENT", "GETNAME"),
                ("CLIENT", "KILL", "ID", 1 << 40),
                ("CLIENT", "KILL", "TYPE", "pubsub"),
                ("CLIENT", "NO-EVICT", "off"),
                ("CLIENT", "UNBLOCK", 1 << 40),
            )
        )

    def _settings(self) -> tuple[object, ...]:
        name, *values = self.random.choice(SETTINGS)
        return self.random.choice(
            (
                ("CONFIG", "GET", "*"),
                ("CONFIG", "GET", name),
                ("CONFIG", "SET", name, self.random.choice(values)),
                ("CONFIG", "RESETSTAT"),
            )
        )

    def _acl(self) -> tuple[object, ...]:
        user = f"user{self.random.randrange(USERS)}"
        return self.random.choice(
            (
                ("ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all"),
                ("ACL", "SETUSER", user, "-@dangerous"),
                ("ACL", "DELUSER", user),
                ("ACL", "GETUSER", user),
                ("ACL", "LIST"),
                ("ACL", "WHOAMI"),
                ("ACL", "LOG", "RESET"),
            )
        )

    def _saving(self) -> tuple[object, ...]:
        return self.random.choice(
            (("BGSAVE",), ("BGSAVE", "SCHEDULE"), ("BGREWRITEAOF",), ("LASTSAVE",), ("LASTSAVE",), ("SAVE",))
        )

    def _scripts(self) -> tuple[object, ...]:
        return self.random.choice(
            (("SCRIPT", "LOAD", "return 1"), ("SCRIPT", "EXISTS", "0" * 40), ("SCRIPT", "FLUSH"), ("SCRIPT", "KILL"))
        )

    def _functions(self, key: str) -> tuple[object, ...]:
        name = f"library{self.random.randrange(LIBRARIES)}"
        return self.random.choice(
            (
                ("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(name=name, step=self.random.randrange(9))),
                ("FUNCTION", "LOAD", LIBRARY.format(name=name, step=1)),
                ("FUNCTION", "DELETE", name),
                ("FUNCTION", "LIST"),
                ("FUNCTION", "STATS"),
                ("FCALL", name, 1, key),
                ("FCALL", name, 1, key),
            )
        )
