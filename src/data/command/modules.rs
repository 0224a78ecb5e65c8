//! The built-in features that Redis implements as modules. They are reported under Redis's module names, because clients use those
//! names to detect support.

use coreslot_resp::Reply;
use std::fmt::Write;

/// The name and command group of each module.
const MODULES: [(&str, &str); 3] = [("ReJSON", "json"), ("bf", "bloom"), ("search", "search")];
/// The version reported for every module. They implement the commands of Redis 8.8.0.
const VERSION: i64 = 80_800;

/// Returns the command group of the module `name`, ignoring case.
pub fn group(name: &[u8]) -> Option<&'static str> {
    MODULES.into_iter().find(|(module, _)| name.eq_ignore_ascii_case(module.as_bytes())).map(|(_, group)| group)
}

/// Writes the module list for MODULE LIST and HELLO.
pub fn write_list(reply: &mut Reply<'_>) {
    reply.array(MODULES.len());
    for (name, _) in MODULES {
        reply.map(4);
        reply.field("name").bulk(name.as_bytes());
        reply.field("ver").int(VERSION);
        reply.field("path").bulk(b"");
        reply.field("args").array(0);
    }
}

/// Writes the `modules` section of INFO.
pub fn write_info(out: &mut String) {
    for (name, _) in MODULES {
        let _ = write!(out, "module:name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n");
    }
}
