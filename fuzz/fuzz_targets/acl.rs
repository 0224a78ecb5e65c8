//! Fuzzes the ACL file parser. It must not panic, and each parsed user must survive a round trip through its ACL line. Input
//! bytes of 0x80 and above expand to ACL tokens.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run acl`.
#![no_main]

use coreslot::data::acl::Users;
use libfuzzer_sys::fuzz_target;

const TOKENS: &[&str] = &[
    "user ",
    "\nuser ",
    "default ",
    " on ",
    " off ",
    " nopass ",
    " resetpass ",
    " reset ",
    " sanitize-payload ",
    " allkeys ",
    " resetkeys ",
    " allchannels ",
    " resetchannels ",
    " allcommands ",
    " nocommands ",
    " ~",
    " %R~",
    " %RW~",
    " &",
    " +",
    " -",
    " +@",
    " -@",
    "all",
    "read",
    "dangerous",
    "get",
    "config",
    "config|get",
    "select|0",
    " (",
    ") ",
    " clearselectors ",
    " >",
    " <",
    " #aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa ",
    " !aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa ",
];

fuzz_target!(|bytes: &[u8]| {
    let mut file = Vec::new();
    for byte in bytes {
        match byte {
            0x80.. => file.extend_from_slice(TOKENS[usize::from(byte & 0x7F) % TOKENS.len()].as_bytes()),
            byte => file.push(*byte),
        }
    }
    let Ok(users) = Users::new(b"").read("f", &file, false) else { return };
    for user in users.iter() {
        let line = user.line();
        // Skip rules that an ACL file cannot represent, such as those containing line breaks or quotes.
        if line.iter().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\') || *byte == b' ') {
            let again = Users::new(b"").read("f", &line, false).expect("a serialized user can be parsed");
            assert_eq!(again.get(&user.name).map(|user| user.line()), Some(line));
        }
    }
});
