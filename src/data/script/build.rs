//! Compiles Lua 5.1 from the `lua-src` crate, with the changes in `patches.h`.

use std::env;

const HEADER: &str = "patches.h";

#[expect(unsafe_code, reason = "lua-src takes compiler flags only from the environment")]
fn main() {
    println!("cargo:rerun-if-changed={HEADER}");
    println!("cargo:rerun-if-env-changed=CC");
    println!("cargo:rerun-if-env-changed=CFLAGS");
    // The speed of the interpreter's loop varies by a quarter with its position in a cache line.
    let flags = format!("{} -falign-functions=64 -I. -DLUA_USER_H=<{HEADER}>", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: there is no other thread.
    unsafe { env::set_var("CFLAGS", flags) };
    let lua = lua_src::Build::new().build(lua_src::Lua51);
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    // Link the whole archive. mlua comes later on the linker's command line, so the linker could otherwise omit Lua functions
    // that mlua needs.
    println!("cargo:rustc-link-lib=static:+whole-archive=lua5.1");
}
