"""The workloads of `scripts/bench` other than plain GET and SET."""

from collections.abc import Iterator
from dataclasses import replace

from lib.bench.generators import Scenario

CLIENTS = {1: 50, 16: 20}
GOALS = {1: 0.75, 16: 0.55}
SCRIPT_GOALS = {1: 0.70, 16: 0.60}
# For each pipeline depth, the request count at which a run of the cheapest commands takes just under a second.
RATES = {1: 30_000, 16: 240_000}
SUBSCRIBERS, CHANNEL = 10, "news"
LIBRARY = "#!lua name=bench\nredis.register_function('fetch', function(keys) return redis.call('get', keys[1]) end)"
KEYS = " ".join(["__key__"] * 10)
PAIRS = " ".join(["__key__ __data__"] * 10)
VALUE = "string.rep('x', 64)"


def make_once(mark: str, count: int, body: str) -> str:
    """Returns a script that executes `body` for each n from 0 to `count` on its first run, and does nothing on later runs."""
    return f"if redis.call('setnx', 'made:{mark}', 1) == 1 then for n = 0, {count} do {body} end end"


def top_up(length: str, add: str, key: str) -> str:
    """Returns a script that adds elements to a collection until it has one for each request of the run."""
    body = f"redis.call('{add}', '{key}', 'element:' .. redis.call('incr', 'made:elements'))"
    return f"for n = redis.call('{length}', '{key}'), tonumber(ARGV[1]) do {body} end"


def make_row(name: str, *commands: str, before: str = "", cost: int = 1, keys: int = 100_000, prefix: str = "k:") -> Scenario:
    """Returns a scenario without a pipeline depth. `cost` is its time per request relative to the cheapest commands."""
    return Scenario(name, True, 0, 0, commands, before, cost, keys, prefix=prefix)


STRINGS = make_once("strings", 100_000, f"redis.call('set', 'k:' .. number(n), {VALUE})")
EXPIRING = make_once("mortals", 100_000, f"redis.call('set', 'e:' .. number(n), {VALUE})")
HUNDRED = make_once("hundred", 99, "redis.call('rpush', 'hundred', 'element:' .. n)")
FIELDS = make_once("fields", 100_000, f"redis.call('hset', 'fields', 'k:' .. number(n), {VALUE})")
SETS = make_once("sets", 199, "redis.call('sadd', 'left', 'm' .. n) redis.call('sadd', 'right', 'm' .. n + 190)")
SCORES = make_once("scores", 100_000, "redis.call('zadd', 'scores', n, 'k:' .. number(n))")
HASHES = make_once("hashes", 10_000, "for f = 0, 9 do redis.call('hset', 'h:' .. number(n), 'field:' .. f, 1000 + f) end")
STREAMS = make_once(
    "streams",
    2100,  # memtier_benchmark slightly exceeds its maximum key
    f"local key = 'x:' .. n redis.call('xadd', key, '1-1', 'field', {VALUE}) redis.call('xgroup', 'create', key, 'g', 0)",
)
# Rewinds the consumer group first, so that every read can return the same entry.
CONSUME = "XGROUP SETID __key__ g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS __key__ >", "XACK __key__ g 1-1"
ROWS = [
    make_row("INCR", "INCR __key__", prefix="n:"),
    make_row("EXPIRE", "EXPIRE __key__ 100000", before=EXPIRING, prefix="e:"),
    make_row("MGET_10", f"MGET {KEYS}", before=STRINGS, cost=4),
    make_row("MSET_10", f"MSET {PAIRS}", before=STRINGS, cost=4),
    make_row("BITFIELD", "BITFIELD bits INCRBY u8 __key__ 1", prefix=""),
    make_row("PFADD", "PFADD counted __key__"),
    make_row("LPUSH", "LPUSH list __data__", before="redis.call('unlink', 'list')"),
    make_row("LPOP", "LPOP queue", before=top_up("llen", "rpush", "queue")),
    make_row("LRANGE_100", "LRANGE hundred 0 99", before=HUNDRED, cost=12),
    make_row("HSET", "HSET hash __key__ __data__"),
    make_row("HGET", "HGET fields __key__", before=FIELDS),
    make_row("HGETALL", "HGETALL __key__", before=HASHES, cost=3, keys=10_000, prefix="h:"),
    make_row("HINCRBY", "HINCRBY __key__ field:5 1", before=HASHES, keys=10_000, prefix="h:"),
    make_row("SADD", "SADD set __key__"),
    make_row("SPOP", "SPOP bag", before=top_up("scard", "sadd", "bag"), cost=2),
    make_row("SINTER", "SINTER left right", before=SETS, cost=12),
    make_row("ZADD", "ZADD ranks __key__ __key__", cost=3, prefix=""),
    make_row("ZINCRBY", "ZINCRBY points 1 __key__", cost=3),
    make_row("ZRANGE", "ZRANGE scores 0 9", before=SCORES, cost=2),
    make_row("ZRANGEBYSCORE", "ZRANGEBYSCORE scores __key__ +inf LIMIT 0 10", before=SCORES, cost=3, prefix=""),
    make_row("XADD", "XADD stream MAXLEN ~ 100000 * field __data__", cost=2),
    make_row("XREADGROUP_XACK", *CONSUME, before=STREAMS, cost=2, keys=2000, prefix="x:"),
    make_row("MULTI_10", "MULTI", *["INCR __key__"] * 10, "EXEC", prefix="n:"),
    make_row("PUBLISH_10", f"PUBLISH {CHANNEL} __data__", cost=3),
    make_row("EVAL", """EVAL "return redis.call('get', KEYS[1])" 1 __key__""", before=STRINGS, cost=2),
    make_row("FCALL", "FCALL fetch 1 __key__", before=STRINGS, cost=2),
]


def add_pipelines(row: Scenario) -> Iterator[Scenario]:
    cost, goals = row.rate or 1, SCRIPT_GOALS if row.name in ("EVAL", "FCALL") else GOALS
    for pipeline, clients in CLIENTS.items():
        rate = min(RATES[pipeline], RATES[16] // cost)
        yield replace(row, name=f"{row.name} P{pipeline}", pipeline=pipeline, clients=clients, rate=rate, goal=goals[pipeline])


def make_sized(label: str, size: int, keys: int, rates: dict[int, int]) -> Iterator[Scenario]:
    before = make_once(label, keys, f"redis.call('set', '{label}:' .. number(n), string.rep('x', {size}))")
    for write in (False, True):
        for pipeline, rate in rates.items():
            name, clients = f"{'SET' if write else 'GET'}_{label} P{pipeline}", min(CLIENTS[pipeline], rate // 100)
            command = ("SET __key__ __data__" if write else "GET __key__",)
            yield Scenario(name, write, pipeline, clients, command, before, rate, keys, size, f"{label}:", goal=GOALS[pipeline])


def make_mixed(name: str, *options: str, prefix: str = "memtier-", keys: int = 0, cost: int = 1) -> Iterator[Scenario]:
    """Returns memtier_benchmark's usual load, one SET to ten GETs, with these options."""
    return add_pipelines(
        Scenario(name, True, 0, 0, rate=cost, keys=keys or None, prefix=prefix, options=("--ratio", "1:10", *options))
    )


TYPE_SCENARIOS = [scenario for row in ROWS for scenario in add_pipelines(row)]
VALUE_SCENARIOS = [
    *make_sized("1KB", 1000, 20_000, {1: 30_000, 16: 160_000}),
    *make_sized("10KB", 10_000, 2000, {1: 20_000, 16: 32_000}),
    *make_sized("100KB", 100_000, 500, {1: 5000}),
    *make_sized("1MB", 1_000_000, 50, {1: 500}),
    *make_mixed("mixed_sizes", "--data-size-list", "32:50,256:30,2000:15,16000:5", prefix="mixed:", keys=2000, cost=2),
    *make_mixed("Gaussian", "--key-pattern", "G:G"),
    *make_mixed("Zipf", "--key-pattern", "Z:Z", "--key-minimum", "1"),
    *(
        replace(scenario, clients=clients, rate=max(scenario.rate or 0, clients * (8 + 2 * scenario.pipeline)))
        for clients in (500, 10_000)
        for scenario in make_mixed(f"{clients}_clients")
    ),
]
DURABLE_SCENARIOS = [
    Scenario(f"SET P{pipeline} C{clients}", True, pipeline, clients) for clients in (1, 50) for pipeline in (1, 16)
]
# Each key is random, so most commands span several cores.
FOUR_KEYS = " ".join(["__key__"] * 4)
CROSS_CORE_ROWS = [
    make_row("MGET_4", f"MGET {FOUR_KEYS}", before=STRINGS, cost=2),
    make_row("EXISTS_4", f"EXISTS {FOUR_KEYS}", before=STRINGS, cost=2),
    make_row("MSET_4", "MSET " + " ".join(["__key__ __data__"] * 4), before=STRINGS, cost=2),
    make_row("MULTI_4", "MULTI", *["SET __key__ __data__"] * 4, "EXEC", before=STRINGS),
    make_row("EVAL_4", f"""EVAL "return redis.call('mget', unpack(KEYS))" 4 {FOUR_KEYS}""", before=STRINGS, cost=8),
]
CROSS_CORE_SCENARIOS = [replace(scenario, goal=1.0) for row in CROSS_CORE_ROWS for scenario in add_pipelines(row)]


def make_tls_scenarios() -> list[Scenario]:
    tls = ("--tls", "--tls-skip-verify")
    plain = [*add_pipelines(Scenario("GET", False, 0, 0)), *add_pipelines(Scenario("SET", True, 0, 0))]
    large = next(make_sized("100KB", 100_000, 500, {1: 3000}))
    handshake = Scenario("handshake", False, 1, 5, rate=300, options=("--reconnect-interval", "1"), goal=GOALS[1])
    return [replace(each, name=f"TLS_{each.name}", options=each.options + tls) for each in (*plain, large, handshake)]
