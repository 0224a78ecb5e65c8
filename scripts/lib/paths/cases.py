"""The commands that are sent down the paths."""

from dataclasses import dataclass, replace

LARGE_BYTES = 4000
HUGE_MEMBERS = 100_000


@dataclass(frozen=True)
class Case:
    """A command. $a and $b are keys, and $large exceeds the COMMANDLOG thresholds. `Probe` defines the other placeholders."""

    command: str
    setup: str = ""
    # The command that ends the wait, if this one blocks.
    wake: str = ""

    @property
    def name(self) -> str:
        return self.command.split()[0]

    def is_call_of(self, name: str) -> bool:
        """Returns whether this calls a command that COMMAND names like `get` or `object|freq`."""
        return f"{self.command.lower()} ".startswith(name.replace("|", " ") + " ")

    def __str__(self) -> str:
        return self.command + (f" after {self.setup}" if self.setup else "") + (f" woken by {self.wake}" if self.wake else "")


# Is slow by the default threshold of the slow log, which must not charge its neighbours for that time.
HUGE = Case("ZADD $a $huge")
# Each of these takes a different route through the server, so every run sends them down all paths.
ROUTES = [
    Case("GET $a"),
    Case("GET $a", "SET $a $large"),
    Case("GET $a", "RPUSH $a x"),
    Case("GET $a", "SET $a x PX 1"),
    Case("GET $a extra"),
    Case("SET $a $large"),
    Case("SET $a x EX 100000"),
    Case("SET $a y NX", "SET $a x"),
    Case("INCR $a", "SET $a x"),
    Case("ZADD $a 1 x"),
    Case("SPOP $a", "SADD $a x"),
    Case("BLPOP $a 0", "RPUSH $a x"),
    # Split, if the keys are on different cores.
    Case("MGET $a $b", "SET $a $large"),
    Case("EXISTS $a $b", "SET $b x"),
    Case("MSET $a x $b $large"),
    Case("DEL $a $b", "MSET $a x $b y"),
    Case("UNLINK $a $b", "SET $b x"),
    # Locked, if the keys are on different cores.
    Case("RENAME $a $b", "SET $a x"),
    Case("RENAME $a $b"),
    Case("SUNION $a $b", "SADD $a $large"),
    Case("MSETNX $a x $b $large"),
    Case("BLPOP $a 0", wake="RPUSH $a $large"),
    Case("BLPOP $a $b 0", wake="RPUSH $b $large"),
    Case("BLMOVE $a $b LEFT RIGHT 0", wake="RPUSH $a $large"),
    Case("BLMOVE $a $b LEFT RIGHT 0", "SET $b x", wake="RPUSH $a x"),
    Case("BZPOPMIN $a 0", wake="ZADD $a 1 x"),
    Case("XREAD BLOCK 0 STREAMS $a 0", wake="XADD $a 1-1 f $large"),
    HUGE,
]

_GROUP = "XADD $a 1-1 f $large; XADD $a 2-1 f x; XGROUP CREATE $a g 0; XREADGROUP GROUP g c COUNT 1 STREAMS $a >"
# The commands that succeed after each setup. A reply with a random or unspecified order has only one element.
_BY_SETUP = {
    "SET $a $large; SET $b x": """
        APPEND $a $large, BITCOUNT $a, BITFIELD $a GET u8 0 SET u8 8 1, BITFIELD_RO $a GET u8 0, BITOP OR $b $a $b,
        BITPOS $a 1, COPY $a $b REPLACE, DELIFEQ $a $large, GETBIT $a 1, GETDEL $a, GETEX $a EX 100000, GETRANGE $a 0 -1,
        GETSET $a x, LCS $a $b, MOVE $a 1, MSETEX 2 $a x $b $large EX 100000, PSETEX $a 100000000 $large,
        SETBIT $a 0 1, SETEX $a 100000 $large, SETRANGE $a 1 $large, STRLEN $a, SUBSTR $a 0 -1, TOUCH $a $b, TYPE $a, WATCH $a,
        EVAL $script 2 $a $b, EVAL_RO $script 2 $a $b, EVALSHA $sha 2 $a $b, EVALSHA_RO $sha 2 $a $b,
        FCALL copy 2 $a $b, FCALL_RO read 2 $a $b, OBJECT REFCOUNT $a""",
    "SET $a 10": """
        DECR $a, DECRBY $a 2, INCR $a, INCRBY $a 2, INCRBYFLOAT $a 0.5, SETNX $b $large, RENAMENX $a $b, DUMP $a,
        RESTORE $a 0 $dump REPLACE, RESTORE-ASKING $b 0 $dump, MIGRATE 127.0.0.1 $target $a 0 40000 REPLACE,
        MEMORY USAGE $a, OBJECT ENCODING $a, OBJECT FREQ $a, OBJECT IDLETIME $a,
        EXPIRE $a 100000, EXPIREAT $a 4000000000, PEXPIRE $a 100000000, PEXPIREAT $a 4000000000000""",
    "SET $a x EXAT 4000000000": "EXPIRETIME $a, PEXPIRETIME $a, PERSIST $a",
    "SET $a x EX 100000": "TTL $a, PTTL $a",
    "HSET $a f $large": """
        HDEL $a f, HEXISTS $a f, HGET $a f, HGETALL $a, HGETDEL $a FIELDS 1 f, HGETEX $a EX 100000 FIELDS 1 f, HINCRBY $a n 2,
        HINCRBYFLOAT $a n 0.5, HKEYS $a, HLEN $a, HMGET $a f g, HMSET $a g $large, HRANDFIELD $a 1 WITHVALUES, HSCAN $a 0,
        HSET $a g $large, HSETEX $a EX 100000 FIELDS 1 g $large, HSETNX $a g $large, HSTRLEN $a f, HVALS $a,
        HEXPIRE $a 100000 FIELDS 1 f, HEXPIREAT $a 4000000000 FIELDS 1 f, HPEXPIRE $a 100000000 FIELDS 1 f,
        HPEXPIREAT $a 4000000000000 FIELDS 1 f""",
    "HSETEX $a EXAT 4000000000 FIELDS 1 f x": "HEXPIRETIME $a FIELDS 1 f, HPEXPIRETIME $a FIELDS 1 f, HPERSIST $a FIELDS 1 f",
    "HSETEX $a EX 100000 FIELDS 1 f x": "HTTL $a FIELDS 1 f, HPTTL $a FIELDS 1 f",
    "RPUSH $a $large": """
        BLMOVE $a $b LEFT RIGHT 0, BLMPOP 0 2 $b $a LEFT, BRPOP $b $a 0, BRPOPLPUSH $a $b 0, LINDEX $a 0,
        LINSERT $a BEFORE $large x, LLEN $a, LMOVE $a $b LEFT RIGHT, LMPOP 2 $b $a LEFT, LPOP $a, LPOS $a $large,
        LPUSH $a $large, LPUSHX $a $large, LRANGE $a 0 -1, LREM $a 0 $large, LSET $a 0 x, LTRIM $a 1 0, RPOP $a,
        RPOPLPUSH $a $b, RPUSH $a $large, RPUSHX $a $large, SORT $a ALPHA, SORT $a ALPHA STORE $b, SORT_RO $a ALPHA""",
    "SADD $a $large; SADD $b $large x": """
        SADD $a x, SCARD $a, SDIFF $b $a, SDIFFSTORE $b $b $a, SINTER $a $b, SINTERCARD 2 $a $b, SINTERSTORE $b $a $b,
        SISMEMBER $a $large, SMEMBERS $a, SMISMEMBER $a x $large, SMOVE $b $a x, SPOP $a 2, SRANDMEMBER $a, SREM $a $large,
        SSCAN $a 0, SUNIONSTORE $a $a $b""",
    "ZADD $a 1 $large; ZADD $b 1 $large 2 x": """
        BZMPOP 0 2 $a $b MIN, BZPOPMAX $a $b 0, BZPOPMIN $a $b 0, ZCARD $a, ZCOUNT $a 0 1, ZDIFF 2 $b $a, ZDIFFSTORE $a 2 $b $a,
        ZINCRBY $a 1 $large, ZINTER 2 $a $b, ZINTERCARD 2 $a $b, ZINTERSTORE $b 2 $a $b, ZLEXCOUNT $a - +, ZMPOP 2 $a $b MIN,
        ZMSCORE $a x $large, ZPOPMAX $a, ZPOPMIN $a, ZRANDMEMBER $a, ZRANGE $a 0 -1, ZRANGEBYLEX $a - +, ZRANGEBYSCORE $a 0 1,
        ZRANGESTORE $b $a 0 -1, ZRANK $a $large, ZREM $a $large, ZREMRANGEBYLEX $a - +, ZREMRANGEBYRANK $a 0 -1,
        ZREMRANGEBYSCORE $a 0 1, ZREVRANGE $a 0 -1, ZREVRANGEBYLEX $a + -, ZREVRANGEBYSCORE $a 1 0, ZREVRANK $a $large,
        ZSCAN $a 0, ZSCORE $a $large, ZUNION 2 $a $b, ZUNIONSTORE $a 2 $a $b""",
    "GEOADD $a 10 20 x 10.1 20 $large": """
        GEOADD $a 11 21 y, GEODIST $a x $large, GEOHASH $a x, GEOPOS $a x, GEORADIUS $a 10 20 50 km ASC,
        GEORADIUS $a 10 20 50 km STORE $b, GEORADIUS_RO $a 10 20 50 km ASC, GEORADIUSBYMEMBER $a x 50 km STOREDIST $b,
        GEORADIUSBYMEMBER_RO $a x 50 km ASC, GEOSEARCH $a FROMMEMBER x BYRADIUS 50 km ASC,
        GEOSEARCHSTORE $b $a FROMMEMBER x BYRADIUS 50 km""",
    "PFADD $a x; PFADD $b y": "PFADD $a $large, PFCOUNT $a, PFCOUNT $a $b, PFDEBUG TODENSE $a, PFMERGE $b $a",
    _GROUP: """
        XACK $a g 1-1, XADD $a MAXLEN 1 3-1 f $large, XAUTOCLAIM $a g d 0 0, XCLAIM $a g d 0 1-1, XDEL $a 1-1,
        XGROUP CREATE $a h 0, XGROUP CREATECONSUMER $a g d, XGROUP DELCONSUMER $a g c, XGROUP DESTROY $a g, XGROUP SETID $a g 0,
        XINFO CONSUMERS $a g, XINFO GROUPS $a, XINFO STREAM $a, XLEN $a, XPENDING $a g, XRANGE $a - +, XREAD STREAMS $a $b 0 0,
        XREADGROUP GROUP g d STREAMS $a >, XREVRANGE $a + -, XSETID $a 5-1, XTRIM $a MAXLEN 1""",
}
_WOKEN = [
    Case("BLMPOP 0 2 $a $b LEFT", wake="RPUSH $b $large"),
    Case("BRPOP $a $b 0", wake="RPUSH $b $large"),
    Case("BRPOPLPUSH $a $b 0", wake="RPUSH $a $large"),
    Case("BZMPOP 0 2 $a $b MIN", wake="ZADD $b 1 $large"),
    Case("BZPOPMAX $a $b 0", wake="ZADD $b 1 $large"),
    Case("XREAD BLOCK 0 STREAMS $a $b 0 0", wake="XADD $b 1-1 f $large"),
    Case("XREADGROUP GROUP g c BLOCK 0 STREAMS $a >", "XGROUP CREATE $a g 0 MKSTREAM", "XADD $a 1-1 f $large"),
]
_SUCCEEDING = [Case(command.strip(), setup) for setup, commands in _BY_SETUP.items() for command in commands.split(",")]
# Without their keys, the blocking commands would wait. `_WOKEN` covers that.
_WITHOUT_KEYS = [replace(case, setup="") for case in _SUCCEEDING if not case.name.startswith(("BL", "BR", "BZ"))]
_WRONG_TYPE = [
    replace(case, setup="HSET $a f x" if case.setup.startswith(("SET", "PFADD")) else "SET $a x") for case in _SUCCEEDING
]
CASES = list(dict.fromkeys(ROUTES + _SUCCEEDING + _WOKEN + _WITHOUT_KEYS + _WRONG_TYPE))
