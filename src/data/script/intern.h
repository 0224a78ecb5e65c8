/* Lua 5.1 hashes at most 32 bytes of a string, so interning many long, similar strings takes quadratic time. This header,
 * which build.rs passes as LUA_USER_H, wraps luaS_newlstr to hash every byte. Strings under 32 bytes keep Lua's
 * hash, so their order in tables is unchanged. Lua computes a string's hash nowhere else. */
#ifdef lstring_c

#include <stdint.h>

/* The internal headers need these, and lua.h declares them only after including this file. */
typedef LUA_NUMBER lua_Number;
struct lua_Debug;
typedef void (*lua_Hook)(lua_State *, struct lua_Debug *);

#include "lstring.h"

static TString *newlstr(lua_State *, const char *, size_t, unsigned int);
static TString *intern_short(lua_State *, const char *, size_t);

static uint64_t mix_word(uint64_t hash, const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    __uint128_t product = (__uint128_t)(hash ^ word) * 0x9e3779b97f4a7c15u;
    return (uint64_t)product ^ (uint64_t)(product >> 64);
}

TString *luaS_newlstr(lua_State *state, const char *bytes, size_t length) {
    if (length < 32) return intern_short(state, bytes, length);
    uint64_t mixed = length;
    for (size_t at = 0; at + 8 < length; at += 8) mixed = mix_word(mixed, bytes + at);
    mixed = mix_word(mixed, bytes + length - 8);
    unsigned int hash = (unsigned int)(mixed ^ mixed >> 32);

    stringtable *table = &G(state)->strt;
    for (GCObject *entry = table->hash[lmod(hash, table->size)]; entry; entry = entry->gch.next) {
        TString *string = &entry->ts;
        if (string->tsv.hash != hash || string->tsv.len != length || memcmp(getstr(string), bytes, length)) continue;
        /* Keep the collector from sweeping a string that is in use again. */
        if (isdead(G(state), entry)) changewhite(entry);
        return string;
    }
    return newlstr(state, bytes, length, hash);
}

/* Renames the definition that follows in lstring.c. */
#define luaS_newlstr intern_short

#endif
