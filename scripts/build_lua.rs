//! Compiles Lua 5.1 from the `lua-src` crate, with the string interning of `src/data/script/intern.h`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

const HEADER: &str = "src/data/script/intern.h";

/// Links Lua, and compiles it first if its inputs have changed.
pub fn link() {
    println!("cargo:rerun-if-changed={HEADER}");
    println!("cargo:rerun-if-env-changed=CC");
    println!("cargo:rerun-if-env-changed=CFLAGS");
    // The stamp file records the inputs of the last compilation, followed by the directory of the compiled library.
    let (stamp, inputs) = (Path::new(&env::var_os("OUT_DIR").expect("Cargo sets it")).join("lua.stamp"), inputs());
    let cached = fs::read_to_string(&stamp).unwrap_or_default().strip_prefix(&inputs).map(PathBuf::from);
    let directory = cached.filter(|directory| directory.join("liblua5.1.a").exists()).unwrap_or_else(|| {
        fs::write(&stamp, "").expect("OUT_DIR is writable");
        let directory = compile();
        fs::write(&stamp, format!("{inputs}{}", directory.display())).expect("OUT_DIR is writable");
        directory
    });
    println!("cargo:rustc-link-search=native={}", directory.display());
    // Link the whole archive. mlua comes later on the linker's command line, so the linker could otherwise omit Lua functions
    // that mlua needs.
    println!("cargo:rustc-link-lib=static:+whole-archive=lua5.1");
}

/// Returns the cache key of the compiled library. To detect a new version of `lua-src`, the key includes the modification time
/// of this build script's executable, which links that crate.
fn inputs() -> String {
    let is_relevant = |name: &str| {
        ["OUT_DIR", "OPT_LEVEL", "DEBUG", "CARGO_ENCODED_RUSTFLAGS"].contains(&name)
            || name.split('_').any(|part| ["CC", "CFLAGS", "AR"].contains(&part))
    };
    let variables = BTreeMap::from_iter(env::vars_os().filter(|(name, _)| is_relevant(&name.to_string_lossy())));
    let program = env::current_exe().and_then(|path| path.metadata()?.modified());
    format!("{program:?} {variables:?} {:?}\n", fs::read_to_string(HEADER))
}

#[expect(unsafe_code, reason = "lua-src takes compiler flags only from the environment")]
fn compile() -> PathBuf {
    let flags = format!("{} -I. -DLUA_USER_H=<{HEADER}>", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: there is no other thread.
    unsafe { env::set_var("CFLAGS", flags) };
    lua_src::Build::new().build(lua_src::Lua51).lib_dir().to_owned()
}
