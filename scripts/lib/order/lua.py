"""The workloads' scripts. The first line names a script in reports. ARGV[1] is a value, and ARGV[2] a number of idle loops."""

_SPIN = "for i = 1, tonumber(ARGV[2]) do end"

SPIN = f"--spin\n{_SPIN}"
ENDLESS_READ = "--endless-read\nredis.call('GET', KEYS[1]) while true do end"
ENDLESS_WRITE = "--endless-write\nredis.call('SET', KEYS[1], 'x') while true do end"
READ = f"--read\nlocal a = redis.call('GET', KEYS[1]) {_SPIN} return {{a, redis.call('GET', KEYS[2])}}"
COPY = f"""--copy
local value = redis.call('GET', KEYS[1]) {_SPIN}
if value then redis.call('SET', KEYS[2], value) end
return value"""
TOGGLE = f"""--toggle
local old = redis.call('GET', KEYS[1])
if old then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[1]) end
{_SPIN} return old"""


def replace(declared: int, is_computed: bool) -> str:
    """Returns a script that replaces two keys, and returns their old values.

    Undeclared keys follow the other arguments. A node cannot tell from the source which keys are computed.
    """
    undeclared = [f"ARGV[{index}]" + " .. ''" * is_computed for index in (3, 4)]
    first, second = [*["KEYS[1]", "KEYS[2]"][:declared], *undeclared][:2]
    return f"""--replace
local a = redis.call('GET', {first}) redis.call('SET', {first}, ARGV[1]) {_SPIN}
local b = redis.call('GET', {second}) redis.call('SET', {second}, ARGV[1])
return {{a, b}}"""
