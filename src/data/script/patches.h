/* Changes to Lua 5.1, which build.rs passes as LUA_USER_H. Each of Lua's source files defines a macro with its name, and then includes
 * this header through lua.h. A section can therefore wrap the functions that one file defines or calls. */
#if defined lstring_c || defined lvm_c || defined lapi_c || defined lobject_c

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

/* The internal headers need these, and lua.h declares them only after including this file. */
typedef LUA_NUMBER lua_Number;
struct lua_Debug;
typedef void (*lua_Hook)(lua_State *, struct lua_Debug *);

#include "ldebug.h"
#include "ldo.h"
#include "lstring.h"
#include "ltable.h"

#endif

/* Read-only tables. A table is changed only by an assignment, lua_rawset, lua_rawseti, lua_setmetatable or its constructor. */
#if defined lvm_c || defined lapi_c

/* The one bit of `marked` that the collector leaves alone. */
#define READONLY 0x80

static Table *writable(lua_State *state, Table *table) {
    if (table->marked & READONLY) luaG_runerror(state, "Attempt to modify a readonly table");
    return table;
}

static TValue *set_in_any_table(lua_State *state, Table *table, const TValue *key) { return luaH_set(state, table, key); }

#define luaH_set(state, table, key) luaH_set(state, writable(state, table), key)

#endif
#ifdef lapi_c

#define luaH_setnum(state, table, key) luaH_setnum(state, writable(state, table), key)

static TValue *index2adr(lua_State *, int);
LUA_API int set_any_metatable(lua_State *, int);

void coreslot_make_readonly(lua_State *state, int index) {
    TValue *value = index2adr(state, index);
    if (ttistable(value)) hvalue(value)->marked |= READONLY;
}

/* Like lua_rawset, but also for a read-only table. */
void coreslot_set_in_readonly(lua_State *state, int index) {
    Table *table = hvalue(index2adr(state, index));
    setobj2t(state, set_in_any_table(state, table, state->top - 2), state->top - 1);
    luaC_barriert(state, table, state->top - 1);
    state->top -= 2;
}

/* Like lua_checkstack, but the new slots do not count towards the limit, so that a function can take or return that many values. */
int coreslot_reserve(lua_State *state, int slots) {
    if (state->top - state->base > LUAI_MAXCSTACK) return 0;
    luaD_checkstack(state, slots);
    if (state->ci->top < state->top + slots) state->ci->top = state->top + slots;
    return 1;
}

/* Pushes the value below the error handler of the innermost lua_pcall, or nil if it has no handler. */
void coreslot_push_below_handler(lua_State *state) {
    const TValue *value = state->errfunc ? restorestack(state, state->errfunc) - 1 : luaO_nilobject;
    setobj2s(state, state->top, value);
    state->top++;
}

LUA_API int lua_setmetatable(lua_State *state, int index) {
    TValue *value = index2adr(state, index);
    if (ttistable(value)) writable(state, hvalue(value));
    return set_any_metatable(state, index);
}

/* Renames the definition that follows in lapi.c. */
#define lua_setmetatable set_any_metatable

#endif

/* Integers of up to 14 digits are converted without sprintf and strtod, with the same results. */
#ifdef lvm_c

static void write_number(char *text, double number) {
    if (!(number >= 1 && number < 1e14 && number == (int64_t)number)) {
        lua_number2str(text, number);
        return;
    }
    for (int64_t rest = number; rest; rest /= 10) text++;
    *text = 0;
    for (int64_t rest = number; rest; rest /= 10) *--text = '0' + rest % 10;
}

#undef lua_number2str
#define lua_number2str write_number

#endif
#ifdef lobject_c

static double read_number(const char *text, char **end) {
    int64_t number = 0;
    int length = 0;
    while (length < 14 && text[length] >= '0' && text[length] <= '9') number = 10 * number + (text[length++] - '0');
    if (text[length]) return lua_str2number(text, end);
    *end = (char *)text + length;
    return number;
}

#undef lua_str2number
#define lua_str2number read_number

#endif

/* Lua hashes at most 32 bytes of a string, so interning many long, similar strings takes quadratic time. This hashes every byte.
 * Strings under 32 bytes keep Lua's hash, so their order in tables is unchanged. Lua computes a string's hash nowhere else. */
#ifdef lstring_c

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
