"""Generates random commands of all types for `soak`. Keys are few, so that commands conflict, and span all cores.

The commands depend only on the given `random.Random`, so a seed reproduces them. Each type has its own keys, but a command
occasionally targets a key of another type. `Administration` adds administrative commands.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from random import Random

from lib.soaks.administration import Administration

TYPES = ("str", "num", "bit", "hll", "list", "set", "zset", "hash", "stream", "geo")
BIG = 3000  # the approximate element count of a large collection
# The fraction of commands that are administrative, and the fraction that flush or swap databases.
ADMIN_RATE, FLUSH_RATE = 0.03, 0.0005

ADD_TO_ALL = """local n = 0
for i, key in ipairs(KEYS) do n = n + redis.call('incrby', key, ARGV[1]) end
return n"""
UNDECLARED = """redis.call('set', ARGV[1], ARGV[3]) redis.call('rpush', ARGV[2], ARGV[3]) return redis.call('llen', ARGV[2])"""
RECORD = "redis.call('del', KEYS[1]) return redis.call('hset', KEYS[1], unpack(ARGV))"
WIDE = """local n = 0
for i = 1, 20 do n = n + redis.call('exists', 'str:' .. i) end
redis.call('set', KEYS[1], n) return n"""
# In Redis 7.0, PFADD can modify a corrupt HyperLogLog and then fail without replicating the change. A two-key PFCOUNT detects
# the corruption first.
ADD_IF_INTACT = "redis.call('pfcount', KEYS[1], KEYS[1]) return redis.call('pfadd', KEYS[1], unpack(ARGV))"


class Mix:
    """Generates commands for the first `databases` databases. All keys of a command or transaction share one of the hash
    `tags`, as a cluster requires. `flushes` is passed to `Administration`. Set `for_redis` if the primary may be
    redis-server."""

    def __init__(
        self, random: Random, databases: int = 3, keys: int = 30, tags: Sequence[int] = (), flushes: str = "nothing",
        for_redis: bool = False,
    ) -> None:
        self.random, self.databases, self.keys, self.tags, self.tag = random, databases, keys, tags, ""
        self.administration = Administration(random, databases, flushes)
        self.pfadd = ("EVAL", ADD_IF_INTACT, 1) if for_redis else ("PFADD",)
        self.makers = [getattr(self, name) for name in dir(self) if name.startswith("make_")]

    def command(self) -> list[str]:
        """Returns the next command as a list of arguments."""
        drawn = self.random.random()
        if drawn < ADMIN_RATE:
            return self.administration.flush_command() if drawn < FLUSH_RATE else self.administration.command(self.key("num"))
        args: list[str] = self.random.choice(self.makers)()
        return args

    # Argument generators.

    def key(self, kind: str | None = None) -> str:
        if kind is None or self.random.random() < 0.03:
            kind = self.random.choice(TYPES)
        return f"{kind}:{self.random.randrange(self.keys)}{self.tag}"

    def some_keys(self, kind: str | None, minimum: int = 1, maximum: int = 5) -> list[str]:
        return [self.key(kind) for _ in range(self.random.randint(minimum, maximum))]

    def member(self) -> str:
        return self.random.choice((f"m{self.random.randrange(40)}", str(self.random.randrange(-50, 500)), f"member-{self.random.randrange(100000)}"))

    def members(self) -> list[str]:
        maximum = self.random.choice((1, 3, 10, 200))
        if self.random.random() < 0.01:
            maximum = BIG
        return [self.member() for _ in range(self.random.randint(1, maximum))]

    def value(self) -> str:
        size = self.random.choice((0, 1, 10, 100, 100, 1000, 5000))
        if self.random.random() < 0.004:
            size = self.random.choice((100_000, 1_000_000))
        letter = self.random.choice("abcxyz0123456789")
        return letter * size if self.random.random() < 0.5 else (letter + self.member()) * (size // 6)

    def score(self) -> object:
        return self.random.choice((self.random.randrange(-20, 20), self.random.random() * 100, "inf", "1e300"))

    def index(self) -> int:
        return self.random.randrange(-30, 300)

    def pick(self, *choices: tuple[object, ...]) -> list[str]:
        return [str(arg) for arg in self.random.choice(choices)]

    # One method per command family.

    def make_string(self) -> list[str]:
        key, r = self.key("str"), self.random
        return self.pick(
            ("SET", key, self.value()), ("SET", key, self.value(), "PX", r.randint(1, 3000)), ("SET", key, self.value(), "KEEPTTL", "GET"),
            ("GET", key), ("APPEND", key, self.value()), ("SETRANGE", key, r.randrange(20000), self.value()), ("GETEX", key, "PX", r.randint(1, 2000)),
            ("GETDEL", key), ("GETSET", key, self.value()), ("SETNX", key, "x"), ("STRLEN", key), ("LCS", key, self.key("num")), ("GETRANGE", key, 0, 50),
        )

    def make_many_strings(self) -> list[str]:
        keys = self.some_keys("str", 1, 8)
        pairs = [arg for key in keys for arg in (key, "v" + self.member())]
        return self.pick(("MSET", *pairs), ("MSETNX", *pairs), ("MGET", *keys), ("EXISTS", *keys), ("TOUCH", *keys))

    def make_number(self) -> list[str]:
        key = self.key("num")
        return self.pick(("INCR", key), ("INCRBY", key, self.index()), ("DECR", key), ("INCRBYFLOAT", self.key("num"), "0.5"), ("SET", key, self.index()))

    def make_bits(self) -> list[str]:
        key, r = self.key("bit"), self.random
        return self.pick(
            ("SETBIT", key, r.randrange(40000), r.randrange(2)), ("BITCOUNT", key), ("BITPOS", key, 1), ("BITFIELD", key, "INCRBY", "u7", r.randrange(500), 3, "SET", "i9", 40, -3),
            ("BITOP", r.choice(("AND", "OR", "XOR")), key, *self.some_keys("bit")), ("BITOP", "NOT", key, self.key("bit")),
        )

    def make_sketch(self) -> list[str]:
        return self.pick((*self.pfadd, self.key("hll"), *self.members()), ("PFCOUNT", self.key("hll")), ("PFMERGE", self.key("hll"), *self.some_keys("hll")))

    def make_list(self) -> list[str]:
        key, r = self.key("list"), self.random
        ends = [r.choice(("LEFT", "RIGHT")) for _ in range(2)]
        return self.pick(
            ("RPUSH", key, *self.members()), ("LPUSH", key, *self.members()), ("RPUSH", key, self.value()), ("LPOP", key, r.randrange(20)), ("RPOP", key),
            ("LRANGE", key, self.index(), self.index()), ("LTRIM", key, 0, r.randrange(500)), ("LSET", key, self.index(), self.value()), ("LREM", key, r.randrange(-2, 3), self.member()),
            ("LINSERT", key, "BEFORE", self.member(), self.member()), ("LMOVE", key, self.key("list"), *ends), ("LPOS", key, self.member()), ("RPOPLPUSH", key, self.key("list")),
            ("LMPOP", 2, key, self.key("list"), ends[0], "COUNT", 3),
        )

    def make_blocking(self) -> list[str]:
        r = self.random
        wait = round(r.uniform(0.005, 0.05), 3)
        keys = self.some_keys("list", 1, 4)
        return self.pick(
            ("BLPOP", *keys, wait), ("BRPOP", *keys, wait), ("BLMOVE", keys[0], self.key("list"), "LEFT", "RIGHT", wait), ("BLMPOP", wait, len(keys), *keys, "LEFT", "COUNT", 4),
            ("BZPOPMIN", *self.some_keys("zset"), wait), ("BZPOPMAX", self.key("zset"), wait), ("BZMPOP", wait, 2, self.key("zset"), self.key("zset"), "MAX"),
            ("XREAD", "COUNT", 3, "BLOCK", r.randint(1, 40), "STREAMS", self.key("stream"), self.key("stream"), "$", "$"), ("WAIT", r.randrange(3), r.randint(1, 40)),
            ("XREADGROUP", "GROUP", "g", "c1", "BLOCK", r.randint(1, 40), "STREAMS", self.key("stream"), ">"), ("BRPOPLPUSH", keys[0], self.key("list"), wait),
        )

    def make_set(self) -> list[str]:
        key, r = self.key("set"), self.random
        return self.pick(
            ("SADD", key, *self.members()), ("SADD", key, *self.members()), ("SREM", key, *self.members()), ("SPOP", key, r.randrange(30)), ("SPOP", key), ("SMOVE", key, self.key("set"), self.member()),
            (r.choice(("SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE")), key, *self.some_keys("set")), (r.choice(("SUNION", "SINTER", "SDIFF")), *self.some_keys("set")),
            ("SMEMBERS", key), ("SRANDMEMBER", key, -5), ("SINTERCARD", 2, key, self.key("set")), ("SMISMEMBER", key, *self.members()), ("SSCAN", key, 0),
        )

    def make_zset(self) -> list[str]:
        key, r = self.key("zset"), self.random
        pairs = [arg for member in self.members() for arg in (self.score(), member)]
        low, high = sorted((r.randrange(-20, 40), r.randrange(-20, 40)))
        others = self.some_keys("zset", 1, 4)
        return self.pick(
            ("ZADD", key, *pairs), ("ZADD", key, *pairs), ("ZADD", key, r.choice(("NX", "XX", "GT", "LT")), *pairs), ("ZINCRBY", key, 3, self.member()), ("ZREM", key, *self.members()), ("ZPOPMIN", key, r.randrange(8)), ("ZPOPMAX", key),
            ("ZRANGEBYSCORE", key, low, high), ("ZRANGESTORE", key, self.key("zset"), 0, r.randrange(100)), ("ZREMRANGEBYSCORE", key, low, high), ("ZREMRANGEBYRANK", key, 0, 3),
            (r.choice(("ZUNIONSTORE", "ZINTERSTORE")), key, len(others), *others, "AGGREGATE", r.choice(("MIN", "MAX"))), ("ZDIFFSTORE", key, len(others), *others), ("ZDIFF", len(others), *others),
            ("ZMPOP", len(others), *others, "MIN", "COUNT", 3), ("ZRANK", key, self.member()), ("ZCARD", key), ("ZRANDMEMBER", key, 4), ("ZSCAN", key, 0), ("ZLEXCOUNT", key, "-", "+"),
        )

    def make_hash(self) -> list[str]:
        key, r = self.key("hash"), self.random
        pairs = [arg for member in self.members() for arg in (member, self.member())]
        return self.pick(
            ("HSET", key, *pairs), ("HSET", key, *pairs), ("HSET", key, self.member(), self.value()), ("HDEL", key, *self.members()), ("HINCRBY", key, "count", r.randrange(9)), ("HINCRBYFLOAT", key, "float", "0.25"),
            ("HGETALL", key), ("HMGET", key, *self.members()), ("HSETNX", key, self.member(), "new"), ("HRANDFIELD", key, 3), ("HSCAN", key, 0), ("HLEN", key),
            ("EVAL", RECORD, 1, key, *(arg for field in range(40) for arg in (f"m{field}", self.member()))), ("HSET", key, f"m{r.randrange(40)}", self.member()),
        )

    def make_stream(self) -> list[str]:
        key, r = self.key("stream"), self.random
        return self.pick(
            ("XADD", key, "*", "field", self.member(), "other", self.value()), ("XADD", key, "*", "field", self.member()), ("XADD", key, "MAXLEN", "~", 200, "*", "a", 1), ("XADD", key, "MAXLEN", r.randrange(300), "*", "a", self.member()),
            ("XRANGE", key, "-", "+", "COUNT", 5), ("XLEN", key), ("XTRIM", key, "MAXLEN", r.randrange(500)), ("XGROUP", "CREATE", key, "g", "0", "MKSTREAM"), ("XGROUP", "DESTROY", key, "g"),
            ("XREADGROUP", "GROUP", "g", r.choice(("c1", "c2")), "COUNT", r.randrange(1, 20), "STREAMS", key, ">"), ("XAUTOCLAIM", key, "g", "c2", 0, "0", "COUNT", 5), ("XPENDING", key, "g"),
            ("XINFO", "STREAM", key), ("XGROUP", "CREATECONSUMER", key, "g", f"c{r.randrange(5)}"), ("XGROUP", "DELCONSUMER", key, "g", "c1"), ("XSETID", key, "99999999999999-0"),
        )

    def make_geo(self) -> list[str]:
        key = self.key("geo")
        where = (self.random.uniform(-180, 180), self.random.uniform(-85, 85))
        return self.pick(
            ("GEOADD", key, *where, self.member()), ("GEOSEARCH", key, "FROMLONLAT", *where, "BYRADIUS", 2000, "km"), ("GEOSEARCHSTORE", self.key("zset"), key, "FROMLONLAT", *where, "BYRADIUS", 5000, "km"),
            ("GEORADIUS", key, *where, 4000, "km", "STORE", self.key("zset")), ("GEOPOS", key, self.member()),
        )

    def make_any_key(self) -> list[str]:
        key, other, r = self.key(), self.key(), self.random
        other = self.key(key.split(":")[0])
        database = r.randrange(self.databases)
        return self.pick(
            ("DEL", key), ("UNLINK", key, other), ("EXPIRE", key, r.randint(1, 2)), ("PEXPIRE", key, r.randint(1, 1500)), ("PERSIST", key), ("TTL", key), ("TYPE", key), ("EXPIREAT", key, 1), ("PEXPIRE", key, 100_000, "NX"),
            ("RENAME", key, other), ("RENAMENX", key, other), ("COPY", key, other, "REPLACE"), ("COPY", key, other, "DB", database), ("MOVE", key, database), ("SELECT", database), ("DUMP", key),
            ("OBJECT", "ENCODING", key), ("SORT", self.key("list"), "ALPHA", "LIMIT", 0, 100, "STORE", self.key("list")), ("SORT", self.key("set"), "ALPHA", "GET", "#", "GET", "str:*", "STORE", self.key("list")),
            ("SORT", key, "BY", "nosort", "STORE", self.key("list")), ("SCAN", r.randrange(500), "COUNT", 20), ("RANDOMKEY",), ("DBSIZE",), ("PUBLISH", "news", self.member()), ("MEMORY", "USAGE", key),
        )

    def make_script(self) -> list[str]:
        r = self.random
        keys = self.some_keys("num", 1, 5)
        fresh = f"-- {zlib.crc32(str(r.random()).encode())}\n" if r.random() < 0.1 else ""
        return self.pick(
            ("EVAL", ADD_TO_ALL, len(keys), *keys, r.randrange(9)), ("EVAL", fresh + UNDECLARED, 0, self.key("str"), self.key("list"), self.member()), ("EVAL", fresh + WIDE, 1, self.key("str")),
            ("EVAL", "return redis.call('sunionstore', KEYS[1], KEYS[2], ARGV[1])", 2, self.key("set"), self.key("set"), self.key("set")), ("EVAL", fresh + UNDECLARED, 1, self.key("str"), self.key("str"), self.key("list"), "x"),
            ("EVAL_RO", "return redis.call('get', KEYS[1])", 1, self.key("str")),
        )

    def transaction(self) -> list[list[str]]:
        """Returns a transaction, sometimes preceded by WATCH."""
        before = [["WATCH", *self.some_keys(None)]] if self.random.random() < 0.3 else []
        body = [self.command() for _ in range(self.random.randint(0, 12))]
        body = [command for command in body if command[0] != "WAIT"]
        end = "EXEC" if self.random.random() < 0.9 else "DISCARD"
        return [*before, ["MULTI"], *body, [end]]

    def pipeline(self) -> list[list[str]]:
        """Returns a pipeline of commands and transactions."""
        commands = []
        for _ in range(self.random.choice((1, 1, 2, 5, 20, 100))):
            self.tag = f"{{{self.random.choice(self.tags)}}}" if self.tags else ""
            commands += self.transaction() if self.random.random() < 0.05 else [self.command()]
        return commands
