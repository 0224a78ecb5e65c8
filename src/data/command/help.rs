//! The HELP reply and the syntax error shared by all commands with subcommands.

use coreslot_resp::{Error, Reply};

/// Writes the HELP reply of the command `container`, whose name must be in upper case. The reply consists of a usage line,
/// `lines`, and an entry for the HELP subcommand.
pub fn write(reply: &mut Reply<'_>, container: &str, lines: &[&str]) {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for line in lines {
        reply.simple(line);
    }
    reply.simple("HELP");
    reply.simple("    Prints this help.");
}

/// Returns the error for a subcommand with invalid arguments. `args` is the whole command.
pub fn syntax_error(args: &[&[u8]]) -> Error {
    const MAX_ARG_LEN: usize = 128;
    let text = |index: usize| args.get(index).map(|arg| String::from_utf8_lossy(&arg[..arg.len().min(MAX_ARG_LEN)]));
    let (container, subcommand) = (text(0).unwrap_or_default().to_uppercase(), text(1).unwrap_or_default());
    Error::new(format!("ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_resp::Proto;

    #[test]
    fn help_reply_format() {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, Proto::Resp2), "SLOWLOG", &["LEN", "    Return."]);
        let expected = "*5\r\n+SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:\r\n+LEN\r\n+    Return.\r\n+HELP\r\n+    Prints this help.\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
