-- Builds the script sandbox. Called once with the native functions. Returns the globals, the error handler, the functions
-- that compile scripts and load libraries, and the internals that the debugger needs.
--
-- Every table that scripts share is made read-only with `protect`, which patches.h adds to Lua.
local native = ...

local G = {}             -- the globals of scripts
local library_env        -- those of function libraries, which see restricted globals while loading
local protect, to_error = native.protect, native.problem
local setmetatable, getmetatable, next, type = setmetatable, getmetatable, next, type
local pcall, xpcall, error, setfenv, loadstring, tostring = pcall, xpcall, error, setfenv, loadstring, tostring
local concat, byte, find, sub, gsub = table.concat, string.byte, string.find, string.sub, string.gsub
local tonumber, collectgarbage, getfenv = tonumber, collectgarbage, getfenv

-- ----------------------------------------------------------------------------------------------- wrapped built-ins

-- Rethrows if the script was killed, so that it cannot catch the error and continue.
local function rethrow_if_killed(ok, ...)
    if ok then return true, ... end
    if native.killed() then error((...), 0) end
    return false, to_error((...))
end

-- Raises the error for an argument of the calling function, unless the value has or converts to the expected type.
local function check_argument(value, index, name, expected)
    local kind = type(value)
    if kind == expected or expected == "string" and kind == "number" or expected == "number" and tonumber(value) then return end
    error("bad argument #" .. index .. " to '" .. name .. "' (" .. expected .. " expected, got " .. kind .. ")", 3)
end

G.pcall, G.xpcall, G.unpack = native.pcall, native.xpcall, native.unpack

-- Compiles source code in the sandbox. Bytecode is rejected because it can escape. Lua 5.1's parser interns the chunk name up to
-- its first NUL without protecting it from the collector (CVE-2025-49844), so `name` is truncated to keep that string alive.
local function compile(text, name)
    if byte(text, 1) == 27 then return nil, "bytecode can't be loaded" end
    local zero = find(name, "\0", 1, true)
    if zero then name = sub(name, 1, zero - 1) end
    local f, problem = loadstring(text, name)
    if not f then return nil, problem end
    return setfenv(f, name == "@user_function" and library_env or G)
end
function G.loadstring(text, name)
    text = tostring(text)
    if name then check_argument(name, 2, "loadstring", "string") end
    return compile(text, name or text)
end
local function read_all(reader)
    local parts = {}
    repeat
        local piece = reader()
        if piece ~= nil and type(piece) ~= "string" and type(piece) ~= "number" then
            error("reader function must return a string", 0)
        end
        parts[#parts + 1] = piece
    until piece == nil or piece == ""
    return concat(parts)
end
function G.load(reader, name)
    local meta = getmetatable(reader)
    if not (type(meta) == "table" and meta.__call) then check_argument(reader, 1, "load", "function") end
    if name then check_argument(name, 2, "load", "string") end
    local ok, result = rethrow_if_killed(pcall(read_all, reader))
    if not ok then return nil, result end
    return compile(result, name or "=(load)")
end

-- These options are ignored, because their effect would outlive the script, or because they belong to a later Lua.
local ignored = {
    stop = true, restart = true, setpause = true, setstepmul = true,
    generational = true, incremental = true, isrunning = true,
}
function G.collectgarbage(what, argument)
    if not ignored[type(what) == "string" and what:match("^%Z*")] then return collectgarbage(what, argument) end
    if argument ~= nil then check_argument(argument, 2, "collectgarbage", "number") end
    return 0
end

local function copy(library)
    local functions = {}
    for name, f in next, library do functions[name] = f end
    return functions
end

local libraries = { coroutine = copy(coroutine), table = copy(table), string = copy(string), math = copy(math) }
local resume, match, gmatch = coroutine.resume, string.match, string.gmatch
function libraries.coroutine.resume(...) return rethrow_if_killed(resume(...)) end

-- Lua 5.1's pattern matcher recurses once per quantifier without a depth limit, so a long pattern could overflow the
-- script's stack. `guard_pattern` calls its second argument for those, and its first for the others.
local guard_pattern, check_stack = native.guard_pattern, native.check_stack
local function check_pattern(pattern)
    check_stack()
    if #pattern <= 4096 then return end
    local _, repetitions = gsub(pattern, "[*+?-]", "")
    if repetitions > 4096 then error("pattern too complex", 4) end
end

local function with_stack_check(f)
    return function(...)
        check_stack()
        return f(...)
    end
end

libraries.string.find = guard_pattern(find, function(text, pattern, init, plain)
    if not plain then check_pattern(pattern) end
    return find(text, pattern, init, plain)
end)
libraries.string.match = guard_pattern(match, function(text, pattern, init)
    check_pattern(pattern)
    return match(text, pattern, init)
end)
libraries.string.gmatch = guard_pattern(gmatch, function(text, pattern)
    check_pattern(pattern)
    return with_stack_check(gmatch(text, pattern))
end)
libraries.string.gfind = libraries.string.gmatch
libraries.string.gsub = guard_pattern(gsub, function(text, pattern, by, most)
    check_pattern(pattern)
    return gsub(text, pattern, by, most)
end)

for _, name in next, {
    "tostring", "assert", "tonumber", "rawequal", "type", "select", "gcinfo", "ipairs", "_VERSION", "error",
    "setmetatable", "getmetatable", "rawset", "rawget", "next", "pairs",
} do
    G[name] = _G[name]
end
-- getfenv and setfenv must not expose the prelude's environment, which can load bytecode.
if native.deprecated then
    local prelude_env = getfenv(1)
    -- Normalizes the first argument: a function, or a stack level relative to the caller.
    local function normalize_target(f)
        if type(f) == "function" then return f end
        return tonumber(f == nil and 1 or f) or error("bad argument #1 (number expected)", 3)
    end
    local function environment_of(f)
        local found, environment = pcall(getfenv, type(f) == "number" and f > 0 and f + 3 or f)
        if found then return environment end
        -- `return getfenv()` is a tail call, which has discarded the caller's frame.
        if f == 1 then return prelude_env end
        error(environment, 0)
    end
    G.newproxy = newproxy
    function G.getfenv(f)
        local environment = environment_of(normalize_target(f))
        return environment == prelude_env and G or environment
    end
    function G.setfenv(f, environment)
        f = normalize_target(f)
        if environment_of(f) == prelude_env then error("'setfenv' cannot change environment of given object", 2) end
        local changed = setfenv(type(f) == "number" and f + 1 or f, environment)
        return changed
    end
end

-- -------------------------------------------------------------------------------------------------------- the globals

for library, functions in next, native.functions do
    libraries[library] = libraries[library] or {}
    for name, f in next, functions do libraries[library][name] = f end
end
-- These recurse over their input. Only a finalizer can re-enter them, and only `newproxy` gives scripts finalizers.
if G.newproxy then
    local function add_stack_checks(library)
        for name, f in next, library do
            if type(f) == "function" then library[name] = with_stack_check(f) end
        end
        local new = library.new
        if new then library.new = function() return add_stack_checks(new()) end end
        return library
    end
    add_stack_checks(libraries.cjson)
    add_stack_checks(libraries.cmsgpack)
end
for library, values in next, native.values do
    for name, value in next, values do libraries[library][name] = value end
end
for name, library in next, libraries do G[name] = protect(library) end
G.server = G.redis
getmetatable("").__index = G.string
protect(getmetatable(""))

local strict = protect({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})
G._G = G
protect(setmetatable(G, strict))

-- The globals of a library while it is loading.
local registrar = setmetatable({ register_function = native.register_function, log = libraries.redis.log }, strict)
for name, value in next, native.values.redis do registrar[name] = value end
protect(registrar)
local loading = setmetatable({ redis = registrar, server = registrar }, strict)
local library_meta = { __index = G, __metatable = protect({}) }
library_env = protect(setmetatable({}, library_meta))

-- ------------------------------------------------------------------------------------------------------------ running

-- The error handler: adds the source and line of the innermost script function.
local function located(problem)
    problem = to_error(problem)
    if type(problem) ~= "table" then problem = { err = "ERR " .. tostring(problem) } end
    local source, line = native.position()
    if source then problem.source, problem.line = source, line end
    return problem
end

local function load_library(f)
    library_meta.__index = loading
    local ok, problem = xpcall(f, located)
    library_meta.__index = G
    return ok, problem
end

-- The sandbox internals that the debugger needs.
local tools = { libraries.redis, G, native.set_protected, compile, to_error }

return {
    globals = G, located = located, load_library = load_library, compile = compile, tools = tools,
}
