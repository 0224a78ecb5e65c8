-- Calls Lua's libraries with cross products of arguments. Without ARGV, returns the names of the groups of cases. Given a
-- name, returns one line per case: its arguments, its outcome and any error message, separated by tabs.

-- A pool is a list of expressions, so that each call gets fresh tables.
local function pool(text)
    local expressions = {}
    for expression in text:gmatch("[^;\n]+") do expressions[#expressions + 1] = expression:match("^%s*(.-)%s*$") end
    return expressions
end

local ANY = pool [[nil; true; false; 0; tonumber('-0'); 1; 2; 3; 15; -1; 0.5; 1.5; 2.5; -0.5; -1.5; 2^31; 2^32+2; 2^53; 2^63
    -2^63; 1e300; 1/0; -1/0; 0/0; ''; 'a'; '2'; ' 0x3 '; 'a\0b'; '1\0'; {}; {3,1,2}; {a=1}; type; cjson.null]]
local FEW = pool [[nil; false; 0; 1; 2; -1; 1.5; 0/0; '2'; 'a'; {}]]
local EXTRA = pool [[nil; 1]]
local NUMBERS = pool [[0; tonumber('-0'); 0.1; 1/3; -2.5; 1e-5; 1.5e-7; 123.456e-10; 5e-324; 127; 128; 255; 256; -32; -33; -128; -129
    65535; 65536; -32768; -32769; 2^31; -2^31-1; 2^32-1; 2^32; 2^32+0.5; 1e14; 1e15; 1e15+0.5; 2^51+1; 2^52+1; 2^53; 2^53+2; 1e17
    -1e17; 1700000000123456789; 2^62; -2^62; 2^62+1024; 9.21e18; 2^63-1024; 2^63; -2^63; -2^63-2048; 1e19; 2^64; 1e20; 1e21; 1e22
    1e23; 123456789e15; 3.5e38; 1e300; -1e300; 1/0; -1/0; 0/0; -(0/0); 1234567.1; 0.000001; 0.00001234; 1700000000.123
    1234567.1234567; 1234.1234567; 12345.1234567; 0.0012345678; 0.00012345678; -2/3*1e-100; 0.1+0.2; 1.5e19]]
local TABLES = pool [[{1,nil,3}; {[5]=1}; {[11]=1}; {[0]=1}; {[-1]=1}; {[1.5]=1}; {[2^31]=1}; {[2^32+1]=1}; {[1/0]=1}; {[true]=1}
    {[{}]=1}; {1,a=2}; {{{}}}; {type}; {cjson.null}; {0/0}; {['a\0"']='\127\255/\n'}; {['1']=1}; coroutine.create(function() end)
    setmetatable({}, {__index={1}}); setmetatable({1}, {__is_cjson_array=true}); ('a'):rep(32); ('a'):rep(256)
    (function() local t = {} t[1] = t return t end)(); (function() local t = {} t.a = t return t end)()]]
local TEXTS = pool [['abc'; ''; 'a\0b'; 12]]
local PATTERNS = pool [['b'; ''; '(.)()'; '%z'; '\0'; '['; '%'; '%f[a]'; '%1'; 2; nil; {}; ('.?'):rep(40); ('.?'):rep(40) .. '%']]
local JSON = pool [==['1'; '-0'; '+1'; '01'; '-01'; '00'; '1.'; '.5'; '-.5'; '-'; '+'; '1e'; '1e5'; '1E+2'; '1e999'; '1.5.2'; '1x'; '0x'
    '0x1F'; '0X1f'; '-0x10'; '+0x10'; '0x1.8p1'; '0xfffffffffffffffff'; '--1'; '-+1'; 'inf'; '-inf'; '+inf'; 'Infinity'; '-INFINITY'
    'infinit'; 'nan'; 'NaN'; '-nan'; 'nan(1)'; 'nan('; 'null'; 'nul'; 'Null'; 'true'; 'True'; 'truex'; 'false'; ''; ' '; '\f1'; '- 1'
    '12345678901234567890'; '"a"'; '"a'; '"a\0b"'; '"a\\n\0"'; '"\n\1\255"'; '"\\u0000"'; '"\\u00e9"'; '"\\ud83d\\ude00"'; '"\\ud83d"'
    '"\\ude00"'; '"\\ud83d\\u0041"'; '"\\u12"'; '"\\x"'; '"\\/"'; '"\\'; '\239\187\1911'; '[]'; '{}'; '[1,]'; '[,1]'; '[1 2]'
    '[null,1]'; '{"a":1,"a":2}'; '{"a":}'; '{"a":1,}'; '{1:2}'; '{"a" 1}'; '/**/1'; "'a'"]==]
local AROUND = pool [['%s'; ' %s\n'; '[%s]'; '{"k":%s}'; '%s\0'; '%s \0junk'; '[%s\0]'; '%s 1']]
local PACKED = pool [['\1\2\3'; ''; '\192'; '\193'; '\194\195'; '\196\1a'; '\197\0\1a'; '\198\0\0\0\1a'; '\199\1\1a'; '\212\1a'
    '\202\63\192\0\0'; '\203\1'; '\207' .. ('\255'):rep(8); '\211' .. ('\255'):rep(8); '\207\128' .. ('\0'):rep(7); '\208\128'
    '\206\255\255\255\255'; '\210\128\0\0\0'; '\217\2a'; '\146\192\1'; '\147\1'; '\129\192\1'; '\129\1\192'; '\129\144\1'
    '\129\202\127\192\0\0\1'; '\220\0\1\1'; '\222\0\1\1\2'; '\255'; '\1\193'
    ('\145'):rep(300) .. '\1']]
local FORMATS = pool [['b'; 'B'; 'h'; '>H'; 'l'; 'L'; 'T'; 'i'; 'I'; 'i0'; 'I0'; 'i1'; '>i3'; 'I3'; 'i8'; 'i9'; '>i16'; '>I16'; 'i32'; 'i33'
    'f'; '>f'; 'd'; '>d'; 's'; 'c'; 'c0'; 'c2'; 'x'; 'xb'; ''; ' b'; 'b\0b'; '=h'; 'z'; 'b2'; '!b'; '!0b'; '!3b'; '!4bi'; '!bd'; '!2bi3'
    '!4bi3'; '!64bi32'; '!bs'; '!4bc2'; '!4bx'; '!4bi0'; 'bc0'; 'Bc0c0'; 'c1c0'; 'sc0'; 'dc0'; 'bxc0'; 'ss']]
local DATA = pool [[''; '\1'; '2abc'; '2\0abc'; '\2ab\0'; '\0012abc'; ('\255'):rep(70); ('\1\128\0'):rep(24); struct.pack('dc0', 1.5, 'ab')
    struct.pack('dc0', -0.5, 'ab'); struct.pack('dc0', 0/0, 'ab'); 12345678]]
local SWITCHES = pool [[nil; true; false; 'on'; 'off'; 'null'; 'ON'; 'on\0x'; ''; 0; 1; {}]]
local MESSAGES = pool [['a b'; '-a'; '-a b'; '--a b'; '-'; ' '; ' a'; 'a '; 'a  b'; 'a b\r\n'; 'a\r\nb'; '\na b'; 'a \nb\n'; 'a b\0c'; 'a\0 b'
    '\ra\n']]
local RAISERS = pool [[function() return 1, nil end; function() error('a') end; function() error({err='a'}) end; function() error() end
    function() error({err=1}) end; function() error({}) end; function() error(5) end; function() error('a', 2) end; cjson.decode; bit.bor
    struct.pack; cmsgpack.pack; math.random; math.randomseed; redis.sha1hex; redis.setresp; redis.call; unpack; string.find; nil; 1
    function() return missing end; function() cjson.x = 1 end; setmetatable({}, {__call=function() return 1 end})
    function() error(setmetatable({}, {__index={err='a'}})) end]]

local function escape(text) return (text:gsub("[%z\1-\31\127-\255]", function(byte) return "\\" .. byte:byte() end)) end

local function describe(value, depth)
    local kind = type(value)
    if kind == "number" then return value ~= value and "nan" or ("%.17g"):format(value) end
    if kind == "string" then return '"' .. escape(value):gsub(": 0x%x+", "") .. '"' end
    if kind == "boolean" then return tostring(value) end
    if kind ~= "table" or depth > 3 then return kind end
    local fields = {}
    for key, field in next, value do fields[#fields + 1] = describe(key, depth + 1) .. "=" .. describe(field, depth + 1) end
    table.sort(fields)
    return "{" .. table.concat(fields, ",") .. "}"
end

local function outcome(ok, ...)
    if not ok then return nil, (...) end
    local values = { ... }
    for index = 1, select("#", ...) do values[index] = describe(values[index], 1) end
    return table.concat(values, ", ")
end

local function resolve(expression) return assert(loadstring("return " .. expression)) end

local names, groups = {}, {}
-- Adds the product of some pools, and of each prefix of them. Without `f`, the name is that of the function.
local function add(name, pools, f)
    if not groups[name] then names[#names + 1], groups[name] = name, {} end
    table.insert(groups[name], { pools = pools, f = f })
end
local function add_each(library, functions, ...)
    for name in functions:gmatch("%S+") do
        for _, pools in ipairs({ ... }) do add(library .. name, pools) end
    end
end

-- ------------------------------------------------------------------------------------------------------------- cases

local function present(library, fields)
    add(library, { pool((fields:gsub("%S+", "'%0';"):gsub(";%s*", ";"))) }, function(field)
        return type(rawget(resolve(library)(), field))
    end)
end
present("_G", "coroutine gcinfo load loadstring newproxy getfenv setfenv print os pairs rawequal _VERSION module require")
present("cjson", "new null _NAME _VERSION encode_keep_buffer safe")
present("redis", "breakpoint debug replicate_commands set_repl acl_check_cmd register_function REPL_SLAVE REDIS_VERSION_NUM")
present("math", "mod pow log10 huge pi frexp ldexp")
present("string", "gfind dump")
present("table", "getn setn foreach foreachi maxn")

add_each("bit.", "tobit bnot bswap", { ANY, EXTRA }, { NUMBERS })
add_each("bit.", "band bor bxor lshift rshift arshift rol ror", { ANY, FEW }, { pool "-5", ANY, EXTRA })
add("bit.tohex", { pool "0x1234abcd; nil; -1.5", ANY, EXTRA })

add_each("", "cjson.encode cmsgpack.pack", { ANY, EXTRA }, { NUMBERS }, { TABLES })
add("cjson.decode", { ANY, EXTRA })
add("cjson.decode", { JSON, AROUND, pool "false" }, function(text, around, allows)
    local json = cjson.new()
    json.decode_invalid_numbers(allows)
    return json.decode(((around or "%s"):gsub("%%s", function() return text end)))
end)
local DEFAULTS = {
    { "encode_sparse_array", false, 2, 10 }, { "encode_max_depth", 1000 }, { "decode_max_depth", 1000 },
    { "encode_number_precision", 14 }, { "encode_keep_buffer", true }, { "encode_invalid_numbers", false },
    { "decode_invalid_numbers", true },
}
local function reset_options()
    for _, option in ipairs(DEFAULTS) do cjson[option[1]](unpack(option, 2)) end
end
-- Shows what the options do to some values.
local function effects(json)
    local results = {}
    for index, value in ipairs({ { [4] = 1 }, { [12] = 1 }, { { {} } }, 1 / 3, { 1 / 0, -1 / 0, 0 / 0 }, { [1 / 0] = 1, a = 1 } }) do
        results[index] = outcome(pcall(json.encode, value)) or "fails"
    end
    return table.concat(results, " "), pcall(json.decode, "[[[]]]"), (pcall(json.decode, "0x1"))
end
for _, option in ipairs(DEFAULTS) do
    local name = option[1]
    local function set(...)
        reset_options()
        return outcome(true, cjson[name](...)), outcome(true, cjson[name]()), effects(cjson)
    end
    add("cjson." .. name, { ANY, EXTRA }, set)
    add("cjson." .. name, { SWITCHES }, set)
    if name == "encode_sparse_array" then
        add("cjson." .. name, { pool "'on'; nil", FEW, FEW }, set)
        add("cjson." .. name, { pool "true", pool "3; 2^31; 2^32+2", pool "3; 1/0", EXTRA }, set)
    end
    add("cjson.new", { pool "3; 'off'; 'on'" }, function(...)
        reset_options()
        local one, other = cjson.new(), cjson.new()
        one[name](...)
        local unchanged = effects(cjson)
        cjson[name](...)
        return effects(one), effects(other), unchanged, effects(one.new())
    end)
end
add("cjson.new", { FEW }, function(...)
    local json = cjson.new(...)
    json.extra = 1
    return json.null == cjson.null, json._NAME, json._VERSION, json.extra
end)

add("cmsgpack.unpack", { ANY, EXTRA })
add_each("cmsgpack.", "unpack unpack_one", { PACKED, FEW })
add("cmsgpack.unpack_one", { pool [['\1\2\3'; nil; 12]], ANY, EXTRA })
add("cmsgpack.unpack_limit", { pool [['\1\2\3']], ANY, FEW })
add("cmsgpack.unpack_limit", { pool [['\1\2\3'; ''; nil]], pool "0; 2", ANY })
add("cmsgpack.unpack_limit", { PACKED, pool "0; 1; 5" })

add_each("struct.", "pack unpack size", { ANY, EXTRA })
add("struct.size", { FORMATS })
add("struct.pack", { FORMATS, FEW, pool "'ab'; -2" })
add("struct.pack", { pool "'b'; 'I'; 'l'; '>i16'; 'f'; 'd'; 's'; 'c0'; 'c2'", ANY })
add("struct.pack", { pool "'l'; 'f'; 'c0'", NUMBERS })
add("struct.unpack", { FORMATS, DATA, pool "2" })
add("struct.unpack", { pool "'b'; ''; 'c0'; 's'; '!4i'", pool [['abc\0efghi'; '']], ANY })

add_each("redis.", "sha1hex error_reply status_reply setresp set_repl replicate_commands breakpoint debug", { ANY, EXTRA })
add_each("redis.", "error_reply status_reply", { MESSAGES })
add("redis.log", { ANY, FEW })
add("redis.pcall", { pool "nil; {}" }, function(...)
    local problem = redis.pcall(...)
    problem.err = type(problem.err)
    return problem
end)
add("redis.acl_check_cmd", { pool "nil; true; {}" })
for _, name in ipairs({ "call", "pcall" }) do
    local function echo(value) return redis[name]("echo", value) end
    add("redis." .. name, { ANY }, echo)
    add("redis." .. name, { NUMBERS }, echo)
    add("redis." .. name, { pool "nil; {}" })
end

add_each("math.", [[abs acos asin atan ceil cos cosh deg exp floor frexp log log10 modf rad sin sinh sqrt tan tanh]], { FEW })
add_each("math.", "atan2 fmod ldexp max min pow", { FEW, FEW })
add("math.random", { ANY, ANY }, function(...) math.randomseed(1) return math.random(...) end)
add("math.random", { pool "1; -2^31; -2e9", pool "2; 2^31-1", EXTRA }, function(...) math.randomseed(1) return math.random(...) end)
for _, seeds in ipairs({ ANY, NUMBERS }) do
    add("math.randomseed", { seeds }, function(...) return select("#", math.randomseed(...)), math.random(1e6) end)
end
add("os.clock", { EXTRA }, function(...) return type(os.clock(...)) end)

add_each("string.", "len lower upper reverse char", { ANY, EXTRA })
add_each("string.", "byte sub", { TEXTS, FEW, FEW }, { pool "'abc'", ANY, EXTRA })
add("string.rep", { TEXTS, ANY })
add("string.format", { pool "'%d'; '%5.2f'; '%s'; '%q'; '%x'; '%c'; '%g'; '%i'; '%.3s'; '%y'; '%'; '%100d'", ANY })
add_each("string.", "find match", { TEXTS, PATTERNS, pool "nil; 2; -1; 9; 'a'", pool "true" })
add("string.gsub", { TEXTS, PATTERNS, pool "'%0%1'; '%2'; {b=1}; type; nil", pool "1" })
add("string.gmatch", { TEXTS, PATTERNS }, function(...) return string.gmatch(...)() end)

local LISTS = pool "{3,1,2}; {}; {'a',{}}; nil; 'a'"
add_each("table.", "getn setn maxn foreach foreachi", { LISTS, pool "nil; 1; type" })
add("table.concat", { LISTS, pool "nil; 1; {}", FEW, pool "2; 9" })
for _, name in ipairs({ "insert", "remove", "sort" }) do
    add("table." .. name, { LISTS, FEW, EXTRA }, function(...) return outcome(true, table[name](...)), (...) end)
end

add_each("", "tostring tonumber", { ANY, EXTRA }, { NUMBERS })
add("tonumber", { JSON, pool "16" })
add("tonumber", { pool "'10'; 'z'; ''", ANY })
add_each("", "type assert error getmetatable setmetatable rawequal rawget next select pairs ipairs", { FEW, FEW })
add("rawset", { FEW, FEW, EXTRA })
add("unpack", { pool "{3,1,2}", ANY, ANY })
add("unpack", { LISTS, FEW, FEW })
add("loadstring", { ANY, FEW })
add("loadstring", { pool [['return ...'; 'error("a")'; 'return missing'; '\27Lua'; 'return "a\0b"']], FEW }, function(...)
    return pcall(loadstring(...), 1)
end)
add("load", { FEW, EXTRA })
add("load", { pool "'return 1'; ''; 1; nil; false; {}; type; 'return '", pool "nil; 2; ''; {}", FEW }, function(first, second, name)
    local pieces, index = { "\n", first, second }, 0
    local f, problem = load(function()
        index = index + 1
        return pieces[index] == type and error("a") or pieces[index]
    end, name)
    return type(problem), f and f()
end)
add("collectgarbage", { pool "nil; 'count'; 'collect'; 'step'; 'restart'; 'restart\\0'; 'a'; ''; 1; {}", pool "nil; 1; 'a'" }, function(...)
    return type(collectgarbage(...))
end)
add("gcinfo", { EXTRA }, function(...) return type(gcinfo(...)) end)

-- Replaces the messages of errors with their types.
local function typed(ok, ...)
    if ok then return ok, ... end
    return ok, select("#", ...), type((...))
end
add("pcall", { RAISERS, EXTRA }, function(...) math.randomseed(1) return typed(pcall(...)) end)
add("xpcall", { RAISERS, pool "function(problem) return problem, 1 end; function() end; nil; 1; error", EXTRA }, function(...)
    math.randomseed(1)
    return typed(xpcall(...))
end)
add("coroutine.resume", { RAISERS }, function(f)
    math.randomseed(1)
    return typed(coroutine.resume(coroutine.create(function() return (f()) end)))
end)
add("coroutine.wrap", { RAISERS }, function(f) math.randomseed(1) return coroutine.wrap(function() return (f()) end)() end)
add_each("coroutine.", "create resume running status wrap yield", { FEW })

-- ----------------------------------------------------------------------------------------------------------- running

if not ARGV[1] then return table.concat(names, "\n") end

local lines, makers = {}, {}

local function run(f, expressions)
    local function call()
        local arguments = {}
        for index, expression in ipairs(expressions) do
            makers[expression] = makers[expression] or resolve(expression)
            arguments[index] = makers[expression]()
        end
        return f(unpack(arguments, 1, #expressions))
    end
    local result, problem = outcome(pcall(call))
    if not result then result = "error: " .. type(problem) .. ", to a handler " .. select(2, xpcall(call, type)) end
    lines[#lines + 1] = table.concat(expressions, ", ") .. "\t" .. result .. "\t" .. (type(problem) == "string" and escape(problem) or "")
end

local function expand(f, pools, expressions)
    run(f, expressions)
    local position = #expressions + 1
    for _, expression in ipairs(pools[position] or {}) do
        expressions[position] = expression
        expand(f, pools, expressions)
    end
    expressions[position] = nil
end

for _, product in ipairs(groups[ARGV[1]]) do expand(product.f or resolve(ARGV[1])(), product.pools, {}) end
reset_options()
return table.concat(lines, "\n")
