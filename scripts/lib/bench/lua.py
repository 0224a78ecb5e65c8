"""Measures the Lua libraries that job queues use, in loops that make the cost of a request negligible."""

from statistics import median

from lib import peers
from lib.bench.contest import OWN, Contest
from lib.node import Node

LOOPS, CALLS = 2000, 20
JOB = (
    "local job = {id = 12345, name = 'send-email', priority = 2.5, done = false, tags = {'mail', 'welcome', 'eu'},"
    " data = {to = 'someone@example.com', subject = 'Welcome to the service', attempts = {1, 2, 3, 5, 8}}} "
)
# The statements before the loop, and those in it.
CASES = {
    "cjson.encode": (JOB, "cjson.encode(job)"),
    "cjson.decode": (JOB + "local text = cjson.encode(job)", "cjson.decode(text)"),
    "cmsgpack.pack": (JOB, "cmsgpack.pack(job)"),
    "cmsgpack.unpack": (JOB + "local text = cmsgpack.pack(job)", "cmsgpack.unpack(text)"),
    "struct.pack": ("", "struct.pack('dLc0', i, 5, 'value')"),
    "struct.unpack": ("local text = struct.pack('dLc0', 1, 5, 'value')", "struct.unpack('dLc0', text)"),
    "bit": ("local x = 0", "x = bit.bxor(bit.band(i, 255), bit.lshift(x, 1), bit.rshift(i, 3))"),
    "pcall": ("local function f(x) return x end", "pcall(f, i)"),
    "patterns": ("", "string.match('bull:queue:12345', '^(.-):(%d+)$') string.find('a:b', ':')"),
    "tables": ("", "local t = {} table.insert(t, 'key:' .. i) for _ in pairs(t) do unpack(t) end"),
}


def cpu_seconds(node: Node, script: str) -> float:
    before = node.cpu_seconds()
    for _ in range(CALLS):
        node.call("EVAL", script, 0)
    return node.cpu_seconds() - before


def measure_lua(contest: Contest) -> None:
    with peers.start(contest.programs[OWN], "lua", {}, contest.cores) as ours, peers.start(peers.valkey(), "lua", {}) as valkey:
        for name, (before, body) in CASES.items():
            if not contest.only or name in contest.only:
                script = f"{before} for i = 1, {LOOPS} do {body} end"
                ratios = [cpu_seconds(ours, script) / cpu_seconds(valkey, script) for _ in range(5 * contest.rounds)]
                contest.record("lua", f"{name}, share of Valkey's CPU", OWN, median(ratios))
