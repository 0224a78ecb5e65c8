"""The cases of `scripts/measure/complexity keys`: for each kind of value, how to build it and the commands to run on it.

The notation is that of the script. `k` has N elements, `s` is a small value of its type, and `d` is a destination. A command
with # is repeated with different numbers. Others run once.
"""

# Every kind of value gets these, which include its background work.
GENERIC = """EXPIRE k 9#000|MEMORY USAGE k SAMPLES 5 ?#|OBJECT ENCODING k ?#|COPY k d|RENAME k d|MOVE k 1|DUMP k|DEL k|UNLINK k
PEXPIRE k 1|SET k v|SAVE|DEBUG RELOAD|CONFIG SET maxmemory-policy allkeys-lru maxmemory 1|MEMORY PURGE
MIGRATE 127.0.0.1 PEER k 0 9999 REPLACE|RESTORE d 0 PAYLOAD|RESTORE-ASKING d 0 PAYLOAD"""

PENDING = "XADD k # f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >"

KINDS = {
    "string": (
        "SETRANGE k N00 x; SET s abc",
        """GET k|GETDEL k|GETEX k PERSIST|GETSET k v|MGET k s|STRLEN k ?#|APPEND k #|SETRANGE k # x|GETRANGE k # #|SUBSTR k # #
SETBIT k # 1|GETBIT k #|BITCOUNT k|BITCOUNT k # #|BITPOS k 1|BITOP XOR d k s|BITFIELD k INCRBY u8 # 1|BITFIELD_RO k GET u8 #
SETNX k #|SETEX k 99 v|PSETEX k 9999 v|MSET k v|MSETNX k #|MSETEX 1 k v EX 99|LCS k s LEN|INCR #|DECR #|INCRBY # 1|DECRBY # 1
INCRBYFLOAT # 1|INCREX #|DELIFEQ k #|DELEX k IFEQ #|DIGEST k|EXISTS k #|TOUCH k #|TYPE k ?#|TTL k ?#|PTTL k ?#|EXPIRETIME k ?#
PEXPIRETIME k ?#|PERSIST k ?#|EXPIREAT k 9000000000#|PEXPIREAT k 9000000000000#|RENAMENX k s ?#""",
    ),
    "list": (
        "RPUSH k [#]",
        """LPUSH k #|RPUSH k #|LPUSHX k #|RPUSHX k #|LPOP k ?#|RPOP k ?#|BLPOP k #|BRPOP k #|LMPOP 1 k LEFT ?#|BLMPOP # 1 k LEFT
LMOVE k k LEFT RIGHT ?#|BLMOVE k d LEFT LEFT #|RPOPLPUSH k d ?#|BRPOPLPUSH k d #|LLEN k ?#|LINDEX k HALF ?#|LSET k HALF #
LINSERT k AFTER HALF #|LPOS k x#|LREM k 1 #|LREM k 0 x#|LRANGE k HALF HALF ?#|LRANGE k 0 -1|LTRIM k 1 -1 ?#|LTRIM k HALF -1
LPOP k HALF|SORT k LIMIT 0 9|SORT_RO k ALPHA""",
    ),
    "set": (
        "SADD k [m#]; SADD s m1 x",
        """SADD k x#|SREM k m#|SISMEMBER k m#|SMISMEMBER k m# x|SCARD k ?#|SPOP k ?#|SPOP k HALF|SRANDMEMBER k 5 ?#|SMOVE k d m#
SRANDMEMBER k HALF|SMEMBERS k|SSCAN k #|SINTER k s ?#|SINTERCARD 2 k k LIMIT 9 ?#|SINTERSTORE d k s ?#|SDIFF s k ?#
SDIFFSTORE d k s|SUNION k s|SUNIONSTORE d k s""",
    ),
    "hash": (
        "HSET k [f# 1]",
        """HSET k x# v|HMSET k f# v|HSETNX k f# v|HGET k f#|HMGET k f# x|HDEL k f#|HEXISTS k f#|HLEN k ?#|HSTRLEN k f#|HSCAN k #
HINCRBY k f# 1|HINCRBYFLOAT k f# 1|HKEYS k|HVALS k|HGETALL k|HRANDFIELD k 5 ?#|HRANDFIELD k HALF|HGETDEL k FIELDS 1 f#""",
    ),
    "field TTLs": (
        "HSETEX k PX 9#0000 FIELDS 1 f# v",
        """HEXPIRE k 9# FIELDS 1 f#|HPEXPIRE k 1 FIELDS 1 f#|HEXPIREAT k 9000000000 FIELDS 1 f#|HPERSIST k FIELDS 1 f#|HDEL k f#
HPEXPIREAT k 9000000000000 FIELDS 1 f#|HTTL k FIELDS 1 f#|HPTTL k FIELDS 1 f#|HEXPIRETIME k FIELDS 1 f#|HGETALL k
HPEXPIRETIME k FIELDS 1 f#|HGETEX k EX 99 FIELDS 1 f#|HSETEX k EX 99 FIELDS 1 x# v|HPEXPIRE k 1 FIELDS N [f#]
HPEXPIRE k 1 FIELDS 1 f#, HRANDFIELD k, HLEN k""",
    ),
    "sorted set": (
        "ZADD k [# m#]; ZADD s 1 m1",
        """ZADD k # x#|ZINCRBY k HALF m#|ZREM k m#|ZSCORE k m#|ZMSCORE k m#|ZCARD k ?#|ZCOUNT k # inf|ZRANK k m#|ZREVRANK k m#
ZRANGE k # #|ZRANGE k 0 -1|ZREVRANGE k # #|ZRANGEBYSCORE k # inf LIMIT HALF 1|ZREVRANGEBYSCORE k # #|ZRANGESTORE d k 0 HALF
ZPOPMIN k ?#|ZPOPMAX k HALF|BZPOPMIN k #|BZPOPMAX k #|ZMPOP 1 k MIN ?#|BZMPOP # 1 k MAX|ZRANDMEMBER k 5 ?#|ZSCAN k #
ZREMRANGEBYRANK k 0 3 ?#|ZREMRANGEBYRANK k 1 HALF|ZREMRANGEBYSCORE k 0 HALF|ZREMRANGEBYSCORE k 0 #0|ZINTER 2 k s ?#
ZINTERCARD 2 k s ?#|ZINTERSTORE d 2 k k|ZDIFF 2 s k ?#|ZDIFFSTORE d 2 k s|ZUNION 2 k s|ZUNIONSTORE d 2 k s""",
    ),
    "equal scores": (
        "ZADD k [0 m#]",
        "ZLEXCOUNT k (m# +|ZRANGEBYLEX k (m# + LIMIT 0 1|ZREVRANGEBYLEX k (m# - LIMIT 0 1|ZREMRANGEBYLEX k - (m3",
    ),
    "geo": (
        "GEOADD k [13.#1 38.#1 m#]",
        """GEOADD k 1 1 x#|GEOPOS k m#|GEOHASH k m#|GEODIST k m1 m#|GEOSEARCH k FROMMEMBER m# BYRADIUS 1 m|GEORADIUS k 1 1 # m
GEOSEARCHSTORE d k FROMMEMBER m1 BYBOX 999 999 km|GEORADIUS_RO k 13 38 999 km COUNT 5|GEORADIUSBYMEMBER k m# 1 m
GEORADIUSBYMEMBER_RO k m# 999 km COUNT 5 ANY""",
    ),
    "HyperLogLog": ("PFADD k [#]", "PFADD k x#|PFCOUNT k #|PFMERGE d k ?#|PFDEBUG ENCODING k ?#"),
    "stream": (
        PENDING,
        """XADD k * f #|XADD k MAXLEN N * f #|XLEN k ?#|XRANGE k # + COUNT 1|XRANGE k - +|XREVRANGE k # - COUNT 1|XDEL k #
XREAD COUNT 1 STREAMS k #|XTRIM k MINID #|XTRIM k MAXLEN HALF|XSETID k N0 ?#|XINFO STREAM k ?#|XINFO GROUPS k ?#|XACK k g #
XINFO CONSUMERS k g ?#|XPENDING k g ?#|XPENDING k g # + 1 c|XCLAIM k g e 0 #|XAUTOCLAIM k g e 0 # COUNT 1|XGROUP DESTROY k g
XREADGROUP GROUP g c COUNT 1 STREAMS k #|XADD k * f v, XREADGROUP GROUP g c STREAMS k >, XACK k g #|XGROUP DELCONSUMER k g c
XGROUP SETID k g #|XACKDEL k g IDS 1 #|XDELEX k DELREF IDS 1 #|XNACK k g FAIL IDS 1 #|XCFGSET k IDMP-MAXSIZE #
XIDMPRECORD k p i# #""",
    ),
    "JSON object": (
        "JSON.SET k $ {}; JSON.SET k $.f# 1; JSON.SET k $.t true; JSON.SET k $.s \"a\"",
        """JSON.SET k $.f# 22|JSON.SET k $.x# 1|JSON.MSET k $.f# 22 k $.x# 1|JSON.MERGE k $ {"f#":null}|JSON.DEL k $.f#
JSON.GET k|JSON.FORGET k $.*|JSON.GET k $.f#|JSON.MGET k $.f#|JSON.TYPE k $.f#|JSON.OBJLEN k ?#|JSON.OBJKEYS k
JSON.CLEAR k $.f#
JSON.NUMINCRBY k $<"f#","f1"> 1|JSON.NUMMULTBY k $.* 20|JSON.NUMPOWBY k $.f# 2|JSON.TOGGLE k $.t ?#|JSON.STRLEN k $.s ?#
JSON.STRAPPEND k $.s "#"|JSON.RESP k $.f#|JSON.DEBUG MEMORY k ?#""",
    ),
    "JSON array": (
        "JSON.SET k $ <>; JSON.ARRAPPEND k $ [#]",
        """JSON.ARRAPPEND k $ #|JSON.ARRINSERT k $ HALF #|JSON.ARRPOP k $ #|JSON.ARRLEN k ?#|JSON.ARRINDEX k $ N|JSON.GET k
JSON.ARRTRIM k $ 1 -1 ?#|JSON.NUMINCRBY k $<#> 1|JSON.DEL k $<::3>""",
    ),
    "Bloom filter": (
        "BF.RESERVE k 0.001 N0; BF.MADD k [#]",
        """BF.ADD k x#|BF.MADD k x#|BF.INSERT k ITEMS x#|BF.EXISTS k #|BF.MEXISTS k #|BF.CARD k ?#|BF.INFO k ?#|BF.SCANDUMP k 1
BF.RESERVE d 0.01 N|BF.DEBUG k ?#""",
    ),
}
