-- The Redis Lua debugger: stops at lines and executes the client's commands. Loaded for the first session;
-- returns the functions that begin and finish a session.
--
-- `native.stop(lines)` sends lines to the client and returns the arguments of its next command, or nil if it has
-- disconnected. The hook runs within the script, so it sees the script's variables.
local native, debug, tools = ...
local redis, globals, set_protected, compile, to_error = unpack(tools)

local getinfo, getlocal, sethook = debug.getinfo, debug.getlocal, debug.sethook
local format, gsub, sub, byte, find = string.format, string.gsub, string.sub, string.byte, string.find
local concat, create, resume = table.concat, coroutine.create, coroutine.resume
local SOURCE, INSTRUCTIONS, LINES, BREAKPOINTS, DEPTH, ARGUMENTS = "@user_script", 10000, 100, 64, 10, 10

local source, lines           -- the script's lines
local limit                   -- milliseconds after which it is stopped
local out                     -- pending output for the client
local step, called            -- stop at the next line: requested by the client; by redis.breakpoint()
local current, since          -- the current line; the time of the last resume
local breakpoints, count
local max_len, hinted
local events                  -- line and count hook events in this session
local disconnected            -- whether the client has disconnected

local function emit(text) out[#out + 1] = text end

local function emit_truncated(text)
    if max_len == 0 or #text <= max_len then return emit(text) end
    emit(sub(text, 1, max_len) .. " ...")
    if not hinted then
        hinted = true
        emit("<hint> The above reply was trimmed. Use 'maxlen 0' to disable trimming.")
    end
end

local function show_line(number)
    local mark = (number == current and "->" or "  ") .. (breakpoints[number] and "#" or " ")
    emit(format("%s%-3d %s", mark, number, source[number] or "<out of range source code line>"))
end

-- ----------------------------------------------------------------------------------------------------------- values

local escapes = { ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t", ["\a"] = "\\a", ["\b"] = "\\b", ['"'] = '\\"', ["\\"] = "\\\\" }

local function quote(text)
    local escaped = gsub(text, '.', function(c)
        if escapes[c] then return escapes[c] end
        local code = byte(c)
        if code < 32 or code > 126 then return format("\\x%02x", code) end
    end)
    return '"' .. escaped .. '"'
end

local function show(value, depth)
    local kind = type(value)
    if depth == DEPTH then return "<max recursion level reached! Nested table?>" end
    if kind == "string" then return quote(value) end
    if kind == "number" then return format("%g", value) end
    if kind == "nil" or kind == "boolean" then return tostring(value) end
    if kind ~= "table" then return '"' .. kind .. '"' end
    local list, pairs_of, expected = {}, {}, 1
    for key, element in next, value do
        local text = show(element, depth + 1)
        if key == expected then list[expected] = text end
        pairs_of[#pairs_of + 1] = "[" .. show(key, depth + 1) .. "]=" .. text
        expected = expected + 1
    end
    return "{" .. concat(#list == #pairs_of and list or pairs_of, "; ") .. "}"
end

-- Formats a command's reply.
local function show_reply(value)
    local kind = type(value)
    if kind == "string" then return quote(value) end
    if kind == "number" then return format("%.17g", value) end
    if value == nil then return "(null)" end
    if value == false then return "NULL" end
    if value == true then return "#true" end
    if kind ~= "table" then return kind end
    if value.ok then return quote("+" .. tostring(value.ok)) end
    if value.err then return quote("-" .. tostring(value.err)) end
    if value.double then return "(double) " .. tostring(value.double) end
    local parts = {}
    if value.map then
        for key, element in next, value.map do parts[#parts + 1] = show_reply(key) .. " => " .. show_reply(element) end
        return "{" .. concat(parts, ",") .. "}"
    end
    if value.set then
        for element in next, value.set do parts[#parts + 1] = show_reply(element) end
        return "~(" .. concat(parts, ",") .. ")"
    end
    for index = 1, #value do parts[index] = show_reply(value[index]) end
    return "[" .. concat(parts, ",") .. "]"
end

-- --------------------------------------------------------------------------------------------------------- commands

local function is_script(info) return info.source == SOURCE end

local function list(around, context)
    for number = 1, lines do
        if around == 0 or math.abs(around - number) <= context then show_line(number) end
    end
end

local function print_variable(name)
    local level = 2
    while getinfo(level, "S") do
        if is_script(getinfo(level, "S")) then
            local index, found, value = 1, getlocal(level, 1)
            while found do
                if found == name then return emit_truncated("<value> " .. show(value, 0)) end
                index = index + 1
                found, value = getlocal(level, index)
            end
        end
        level = level + 1
    end
    if name == "ARGV" or name == "KEYS" then return emit_truncated("<value> " .. show(globals[name], 0)) end
    emit("No such variable.")
end

local function print_all()
    local level, shown = 2, false
    while getinfo(level, "S") and not is_script(getinfo(level, "S")) do level = level + 1 end
    local index, name, value = 1, nil, nil
    if getinfo(level, "S") then name, value = getlocal(level, 1) end
    while name do
        if not find(name, "(*temporary)", 1, true) then
            emit_truncated("<value> " .. name .. " = " .. show(value, 0))
            shown = true
        end
        index = index + 1
        name, value = getlocal(level, index)
    end
    if not shown then emit("No local variables in the current context.") end
end

local function trace()
    local level, first = 2, true
    local info = getinfo(level, "Snl")
    while info do
        if is_script(info) then
            emit((first and "In " or "From ") .. (info.name or "top level") .. ":")
            show_line(info.currentline)
            first = false
        end
        level = level + 1
        info = getinfo(level, "Snl")
    end
end

local function set_breakpoint(argument)
    local number = tonumber(argument)
    if not number or number % 1 ~= 0 then return emit("Invalid argument:'" .. argument .. "'") end
    if number == 0 then
        breakpoints, count = {}, 0
        emit("All breakpoints removed.")
    elseif number < 0 then
        if not breakpoints[-number] then return emit("No breakpoint in the specified line.") end
        breakpoints[-number], count = nil, count - 1
        emit("Breakpoint removed.")
    elseif count == BREAKPOINTS then
        emit("Too many breakpoints set.")
    elseif number > lines then
        emit("Wrong line number.")
    else
        if not breakpoints[number] then breakpoints[number], count = true, count + 1 end
        list(number, 1)
    end
end

local function show_breakpoints()
    if count == 0 then return emit("No breakpoints set. Use 'b <line>' to add one.") end
    emit(count .. " breakpoints set:")
    for number = 1, lines do
        if breakpoints[number] then show_line(number) end
    end
end

local function error_message(problem)
    problem = to_error(problem)
    return tostring(type(problem) == "table" and problem.err or problem)
end

-- Runs `f` in its own coroutine so that it can be interrupted: hooks are disabled inside a hook.
local function run(f, ...)
    local thread = create(f)
    sethook(thread, native.pause, "", INSTRUCTIONS)
    return resume(thread, ...)
end

local function evaluate(code)
    local f, problem = compile("return " .. code, "@ldb_eval")
    if not f then f, problem = compile(code, "@ldb_eval") end
    if not f then return emit("<error> " .. tostring(problem)) end
    local ok, value = run(f)
    if ok then emit_truncated("<retval> " .. show(value, 0)) else emit("<error> " .. error_message(value)) end
end

local function set_max_len(argument)
    if argument then
        hinted = true
        max_len = tonumber(argument) or 0
        if max_len ~= 0 and max_len <= 60 then max_len = 60 end
    end
    if max_len == 0 then return emit("<value> replies are unlimited.") end
    emit(format("<value> replies are truncated at %d bytes.", max_len))
end

-- The text contains "]]", so it needs level 1 brackets.
local HELP = [=[
Each command can be abbreviated to its first letter.
help                   Show this help.
step, next             Run the current line and stop at the next one.
continue               Run until the next breakpoint or the end of the script.
abort                  Stop the script. Its writes are not rolled back.
list [LINE [CONTEXT]]  List CONTEXT lines before and after LINE (0: the current line).
whole                  List the whole script.
print [NAME]           Show all local variables, or only NAME, which can also be KEYS or ARGV.
break                  List the breakpoints.
break LINE ...         Add a breakpoint at LINE. -LINE removes it, and 0 removes all.
trace                  Show a backtrace.
eval CODE              Run Lua code, without access to the script's local variables.
redis COMMAND          Run a command, like redis.call.
maxlen [BYTES]         Truncate displayed values to BYTES (0: unlimited).
In a script, redis.debug(value, ...) logs values, and redis.breakpoint() stops at the next line.
]=]

-- Executes a debugger command. Returns true if the script should resume.
local function execute(args)
    local name = string.lower(args[1])
    local function is(long) return name == long or name == sub(long, 1, 1) end
    if is("step") or is("next") then
        step = true
        return true
    elseif is("continue") then
        return true
    elseif is("abort") then
        error({ err = "ERR script aborted for user request" }, 0)
    elseif is("help") then
        for line in string.gmatch(HELP, "(.-)\n") do emit(line) end
    elseif is("trace") then
        trace()
    elseif is("maxlen") then
        set_max_len(args[2])
    elseif is("break") then
        if not args[2] then show_breakpoints() end
        for index = 2, #args do set_breakpoint(args[index]) end
    elseif is("eval") then
        evaluate(concat(args, " ", 2))
    elseif (is("redis") or is("valkey") or name == "server") and args[2] then
        step = true
        run(redis.call, unpack(args, 2))
        step = false
    elseif is("print") then
        if args[3] == nil and args[2] then print_variable(args[2]) else print_all() end
    elseif is("list") then
        local around = tonumber(args[2]) or 0
        list(around > 0 and around or current, tonumber(args[3]) or 5)
    elseif is("whole") then
        list(1, 1000000)
    else
        emit("<error> Unknown Redis Lua debugger command or wrong number of arguments.")
    end
end

-- Executes commands until the client resumes the script (true) or disconnects (false).
local function command_loop()
    while not disconnected do
        local pending = out
        out = {}
        local args = native.stop(pending)
        if not args then
            disconnected, step, breakpoints, count = true, false, {}, 0
        elseif execute(args) then
            return true
        end
    end
    return false
end

local function hook(event)
    -- Instructions inside hooks count too, so most count events fall there and are lost. Count line events as well.
    events = events + 1
    local due = event == "count" or events % LINES == 0
    if due then native.pause() end
    local info = getinfo(2, "Sl")
    if not info or not is_script(info) then return end
    current = info.currentline
    local reason = called and "redis.breakpoint() called" or breakpoints[current] and "break point" or step and "step over"
    local timed_out = not reason and due and native.now() - since >= limit
    if timed_out then reason = "timeout reached, infinite loop?" end
    if not reason then return end
    step, called = false, false
    emit(format("* Stopped at %d, stop reason = %s", current, reason))
    show_line(current)
    if not command_loop() and timed_out then
        error({ err = "ERR timeout during Lua debugging with client closing connection" }, 0)
    end
    since = native.now()
end

-- ---------------------------------------------------------------------------------------------------------- sessions

-- Wraps `call` to show each command and its reply while stepping.
local function shown(call)
    local function log_result(ok, ...)
        local problem = ... -- The reply, if `ok`.
        if ok then
            emit_truncated("<reply> " .. show_reply(problem))
            if type(problem) == "table" and problem.err then emit("<error> -" .. tostring(problem.err)) end
            return ...
        end
        emit_truncated("<error> " .. error_message(problem))
        error(problem, 0)
    end
    return function(...)
        if not step then return call(...) end
        local args = {}
        for index = 1, math.min(select("#", ...), ARGUMENTS) do args[index] = tostring((select(index, ...))) end
        local more = select("#", ...) - ARGUMENTS
        emit("<redis> " .. concat(args, " ") .. (more > 0 and format(" ... (%d more)", more) or ""))
        return log_result(pcall(call, ...))
    end
end

local plain = { call = redis.call, pcall = redis.pcall, breakpoint = redis.breakpoint, debug = redis.debug }
local debugged = { call = shown(redis.call), pcall = shown(redis.pcall) }

function debugged.breakpoint()
    called = true
    return true
end

function debugged.debug(...)
    local values = {}
    for index = 1, select("#", ...) do values[index] = show((select(index, ...)), 0) end
    emit(format("<debug> line %d: %s", current, concat(values, ", ")))
end

local function begin(text, milliseconds)
    source, lines = {}, 0
    for line in string.gmatch(gsub(text, "[\r\n]*$", "") .. "\n", "(.-)\n") do
        lines = lines + 1
        source[lines] = line
    end
    limit, out, step, called, current, events, since = milliseconds, {}, true, false, 0, 0, native.now()
    breakpoints, count, max_len, hinted, disconnected = {}, 0, 256, false, false
    for name, f in next, debugged do set_protected(redis, name, f) end
    sethook(hook, "l", INSTRUCTIONS)
end

-- Ends the session, and returns the unsent output.
local function finish()
    sethook()
    for name, f in next, plain do set_protected(redis, name, f) end
    emit("<endsession>")
    local left = out
    source, out, breakpoints = nil, nil, nil
    return left
end

return { begin = begin, finish = finish }
