//! The replies of COMMAND and its subcommands.
//!
//! The `visible` predicate limits the replies to the commands available on this node.

use super::doc::{ARG_FLAG_NAMES, Arg};
use super::keys::key_positions;
use super::{Begin, Find, KeySpec, Spec, access, acl, commands, find_full, flag, lookup};
use crate::modules;
use crate::spec::KeyUse;
use coreslot_base::glob;
use coreslot_resp::{Error, Reply};

/// Executes COMMAND or its subcommand `args[1]`. [`resolve`](super::resolve) must have validated `args`.
pub fn command(args: &[&[u8]], reply: &mut Reply<'_>, visible: impl Fn(&Spec) -> bool) -> Result<(), Error> {
    let visible: Visible<'_> = &visible;
    let Some((name, args)) = args.get(1).zip(args.get(2..)) else {
        infos(reply, visible);
        return Ok(());
    };
    match name.to_ascii_lowercase().as_slice() {
        b"count" => reply.int(visible_commands(visible).count() as i64),
        b"info" if args.is_empty() => infos(reply, visible),
        b"info" => infos_of(args, reply, visible),
        b"docs" => docs(args, reply, visible),
        b"list" => list(args, reply, visible)?,
        b"getkeys" => keys(args, reply, visible, |reply, key, _| reply.bulk(key))?,
        b"getkeysandflags" => keys(args, reply, visible, |reply, key, access| {
            reply.array(2);
            reply.bulk(key);
            names(access, access::NAMES, reply);
        })?,
        b"help" => help("COMMAND", HELP, reply),
        subcommand => return Err(Error::unknown_subcommand(b"COMMAND", subcommand)),
    }
    Ok(())
}

const HELP: &[&str] = &[
    "(no subcommand)",
    "    Return details about all commands.",
    "COUNT",
    "    Return the number of commands.",
    "LIST [FILTERBY (MODULE <module-name>|ACLCAT <category>|PATTERN <pattern>)]",
    "    List the names of commands and subcommands.",
    "INFO [<command-name> ...]",
    "    Return details about the specified commands (default: all).",
    "DOCS [<command-name> ...]",
    "    Return the documentation of the specified commands (default: all).",
    "GETKEYS <full-command>",
    "    Return the keys of a full command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys of a full command and their access flags.",
];

/// Writes a container command's HELP reply: the usage line, `lines`, and the entry for HELP itself.
pub fn help(container: &str, lines: &[&str], reply: &mut Reply<'_>) {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for line in lines.iter().chain(&["HELP", "    Prints this help."]) {
        reply.simple(line);
    }
}

type Visible<'v> = &'v dyn Fn(&Spec) -> bool;

fn visible_commands(visible: Visible<'_>) -> impl Iterator<Item = &'static Spec> {
    commands().iter().filter(move |spec| visible(spec))
}

fn visible_subcommands<'s>(spec: &Spec, visible: Visible<'s>) -> impl Iterator<Item = &'static Spec> + use<'s> {
    spec.subcommands().iter().filter(move |spec| visible(spec))
}

fn find_visible(name: &[u8], visible: Visible<'_>) -> Option<&'static Spec> {
    find_full(name).filter(|spec| visible(spec))
}

fn infos(reply: &mut Reply<'_>, visible: Visible<'_>) {
    reply.array(visible_commands(visible).count());
    visible_commands(visible).for_each(|spec| info(spec, reply, visible));
}

fn infos_of(wanted: &[&[u8]], reply: &mut Reply<'_>, visible: Visible<'_>) {
    reply.array(wanted.len());
    for name in wanted {
        match find_visible(name, visible) {
            Some(spec) => info(spec, reply, visible),
            None => reply.null(),
        }
    }
}

fn info(spec: &Spec, reply: &mut Reply<'_>, visible: Visible<'_>) {
    let range = spec.key_range();
    reply.array(10);
    text(spec.full_name(), reply);
    reply.int(spec.arity().into());
    names(spec.flags(), flag::NAMES, reply);
    for part in [range.first, range.last, range.step] {
        reply.int(part.into());
    }
    categories(spec, reply);
    reply.set(spec.tips().len());
    spec.tips().iter().for_each(|tip| text(tip, reply));
    reply.set(spec.key_specs().len());
    spec.key_specs().iter().for_each(|keys| key_spec(keys, reply));
    match visible_subcommands(spec, visible).count() {
        0 => reply.set(0),
        count => reply.array(count),
    }
    visible_subcommands(spec, visible).for_each(|sub| info(sub, reply, visible));
}

fn categories(spec: &Spec, reply: &mut Reply<'_>) {
    let named = acl::NAMES.iter().filter(|(bit, _)| spec.categories() & bit != 0);
    reply.set(named.clone().count());
    for (_, name) in named {
        reply.simple(&format!("@{name}"));
    }
}

fn key_spec(spec: &KeySpec, reply: &mut Reply<'_>) {
    reply.map(if spec.note.is_empty() { 3 } else { 4 });
    if !spec.note.is_empty() {
        text("notes", reply);
        text(spec.note, reply);
    }
    text("flags", reply);
    names(spec.access, access::NAMES, reply);
    text("begin_search", reply);
    match spec.begin {
        Begin::Index(index) => typed("index", &[("index", index.into())], reply),
        Begin::Keyword(keyword, start) => {
            typed_head("keyword", 2, reply);
            text("keyword", reply);
            text(keyword, reply);
            text("startfrom", reply);
            reply.int(start.into());
        }
        Begin::Unknown => typed("unknown", &[], reply),
    }
    text("find_keys", reply);
    match spec.find {
        Find::Range { last, step, limit } => {
            typed("range", &[("lastkey", last.into()), ("keystep", step.into()), ("limit", limit.into())], reply);
        }
        Find::Counted { count, first, step } => {
            typed(
                "keynum",
                &[("keynumidx", count.into()), ("firstkey", first.into()), ("keystep", step.into())],
                reply,
            );
        }
        Find::Unknown => typed("unknown", &[], reply),
    }
}

/// Writes the `begin_search` or `find_keys` part of a key spec: its type and numeric parameters.
fn typed(kind: &str, numbers: &[(&str, i64)], reply: &mut Reply<'_>) {
    typed_head(kind, numbers.len(), reply);
    for (name, number) in numbers {
        text(name, reply);
        reply.int(*number);
    }
}

fn typed_head(kind: &str, fields: usize, reply: &mut Reply<'_>) {
    reply.map(2);
    text("type", reply);
    text(kind, reply);
    text("spec", reply);
    reply.map(fields);
}

fn docs(wanted: &[&[u8]], reply: &mut Reply<'_>, visible: Visible<'_>) {
    let specs: Vec<&Spec> = match wanted {
        [] => visible_commands(visible).collect(),
        _ => wanted.iter().filter_map(|name| find_visible(name, visible)).collect(),
    };
    reply.map(specs.len());
    for spec in specs {
        text(spec.full_name(), reply);
        doc(spec, reply, visible);
    }
}

fn doc(spec: &Spec, reply: &mut Reply<'_>, visible: Visible<'_>) {
    let doc = spec.doc();
    let subcommands = visible_subcommands(spec, visible).count();
    let texts =
        [("summary", doc.summary), ("since", doc.since), ("group", spec.group()), ("complexity", doc.complexity)];
    let texts = texts.iter().filter(|(_, value)| !value.is_empty());
    reply.map(
        texts.clone().count()
            + usize::from(doc.internal)
            + 3 * usize::from(doc.deprecated.is_some())
            + usize::from(!doc.history.is_empty())
            + usize::from(!doc.args.is_empty())
            + usize::from(subcommands > 0),
    );
    texts.for_each(|(name, value)| pair(name, value, reply));
    if doc.internal {
        text("doc_flags", reply);
        reply.set(1);
        reply.simple("syscmd");
    }
    if let Some((since, replaced_by)) = doc.deprecated {
        text("doc_flags", reply);
        reply.set(1);
        reply.simple("deprecated");
        pair("deprecated_since", since, reply);
        pair("replaced_by", replaced_by, reply);
    }
    if !doc.history.is_empty() {
        text("history", reply);
        reply.set(doc.history.len());
        for (version, change) in doc.history {
            reply.array(2);
            text(version, reply);
            text(change, reply);
        }
    }
    if !doc.args.is_empty() {
        text("arguments", reply);
        arguments(doc.args, reply);
    }
    if subcommands > 0 {
        text("subcommands", reply);
        reply.map(subcommands);
        for sub in visible_subcommands(spec, visible) {
            text(sub.full_name(), reply);
            self::doc(sub, reply, visible);
        }
    }
}

fn arguments(args: &[Arg], reply: &mut Reply<'_>) {
    reply.array(args.len());
    args.iter().for_each(|arg| argument(arg, reply));
}

fn argument(arg: &Arg, reply: &mut Reply<'_>) {
    let texts = [("token", arg.token), ("since", arg.since), ("deprecated_since", arg.deprecated_since)];
    let texts = texts.iter().filter_map(|&(name, value)| Some((name, value?)));
    reply.map(
        2 + usize::from(arg.key_spec.is_some())
            + texts.clone().count()
            + usize::from(arg.flags != 0)
            + usize::from(!arg.members.is_empty()),
    );
    pair("name", arg.name, reply);
    pair("type", arg.kind, reply);
    if let Some(index) = arg.key_spec {
        text("key_spec_index", reply);
        reply.int(index.into());
    }
    texts.for_each(|(name, value)| pair(name, value, reply));
    if arg.flags != 0 {
        text("flags", reply);
        names(arg.flags, ARG_FLAG_NAMES, reply);
    }
    if !arg.members.is_empty() {
        text("arguments", reply);
        arguments(arg.members, reply);
    }
}

fn list(options: &[&[u8]], reply: &mut Reply<'_>, visible: Visible<'_>) -> Result<(), Error> {
    let filter = Filter::parse(options)?;
    let with_subcommands = |spec| std::iter::once(spec).chain(visible_subcommands(spec, visible));
    let listed = || visible_commands(visible).flat_map(with_subcommands).filter(|spec| filter.accepts(spec));
    reply.array(listed().count());
    listed().for_each(|spec| text(spec.full_name(), reply));
    Ok(())
}

/// The FILTERBY option of COMMAND LIST.
enum Filter<'a> {
    All,
    /// The module's command group, or `None` for an unknown module.
    Module(Option<&'static str>),
    Category(Option<u32>),
    Pattern(&'a [u8]),
}

impl<'a> Filter<'a> {
    /// Parses the optional `FILTERBY kind value`.
    fn parse(options: &[&'a [u8]]) -> Result<Filter<'a>, Error> {
        let [keyword, kind, value] = options else {
            return if options.is_empty() { Ok(Filter::All) } else { Err(Error::Syntax) };
        };
        if !keyword.eq_ignore_ascii_case(b"filterby") {
            return Err(Error::Syntax);
        }
        match kind.to_ascii_lowercase().as_slice() {
            b"module" => Ok(Filter::Module(modules::group(value))),
            b"aclcat" => Ok(Filter::Category(acl::by_name(value))),
            b"pattern" => Ok(Filter::Pattern(value)),
            _ => Err(Error::Syntax),
        }
    }

    fn accepts(&self, spec: &Spec) -> bool {
        match *self {
            Filter::All => true,
            Filter::Module(group) => group == Some(spec.group()),
            Filter::Category(category) => category.is_some_and(|category| spec.categories() & category != 0),
            Filter::Pattern(pattern) => glob::matches(pattern, spec.full_name().as_bytes(), glob::Case::Insensitive),
        }
    }
}

/// Executes COMMAND GETKEYS or GETKEYSANDFLAGS. `write` receives each key and its access flags, and writes one reply element.
fn keys(
    command: &[&[u8]],
    reply: &mut Reply<'_>,
    visible: Visible<'_>,
    write: impl Fn(&mut Reply<'_>, &[u8], u16),
) -> Result<(), Error> {
    let spec =
        lookup(command).filter(|spec| visible(spec)).ok_or_else(|| Error::new("ERR Invalid command specified"))?;
    if !spec.has_keys() {
        return Err(Error::new("ERR The command has no key arguments"));
    }
    if !spec.arity_fits(command.len()) {
        return Err(Error::new("ERR Invalid number of arguments specified for command"));
    }
    let found = key_positions(spec, command);
    if found.is_empty() && !spec.is(flag::NO_MANDATORY_KEYS) {
        return Err(Error::new("ERR Invalid arguments specified for command"));
    }
    reply.array(found.len());
    for KeyUse { position, access } in found {
        write(reply, command[position], access);
    }
    Ok(())
}

/// Writes the names of the flags in `bits` as a RESP set.
fn names<B: Into<u32> + Copy>(bits: B, known: &[(B, &str)], reply: &mut Reply<'_>) {
    let set = known.iter().filter(|(bit, _)| bits.into() & (*bit).into() != 0);
    reply.set(set.clone().count());
    set.for_each(|(_, name)| reply.simple(name));
}

fn text(text: &str, reply: &mut Reply<'_>) {
    reply.bulk(text.as_bytes());
}

fn pair(name: &str, value: &str, reply: &mut Reply<'_>) {
    text(name, reply);
    text(value, reply);
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_resp::Proto;

    /// Runs `line` and returns the reply, with each CRLF replaced by a space.
    fn run(proto: Proto, line: &str, visible: impl Fn(&Spec) -> bool) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, proto);
        if let Err(error) = command(&args, &mut reply, visible) {
            reply.error(&error);
        }
        String::from_utf8_lossy(&out).trim_end().replace("\r\n", " ")
    }

    fn reply_to(line: &str) -> String {
        run(Proto::Resp2, line, |_| true)
    }

    #[test]
    fn info_is_written_in_both_protocols() {
        let keys2 = "*6 $5 flags *2 +RO +access $12 begin_search *4 $4 type $5 index $4 spec *2 $5 index :1 \
                     $9 find_keys *4 $4 type $5 range $4 spec *6 $7 lastkey :0 $7 keystep :1 $5 limit :0";
        assert_eq!(
            reply_to("COMMAND INFO get nope"),
            format!("*2 *10 $3 get :2 *2 +readonly +fast :1 :1 :1 *3 +@read +@string +@fast *0 *1 {keys2} *0 $-1")
        );
        let keys3 = "%3 $5 flags ~2 +RO +access $12 begin_search %2 $4 type $5 index $4 spec %1 $5 index :1 \
                     $9 find_keys %2 $4 type $5 range $4 spec %3 $7 lastkey :0 $7 keystep :1 $5 limit :0";
        assert_eq!(
            run(Proto::Resp3, "COMMAND INFO get nope", |_| true),
            format!("*2 *10 $3 get :2 ~2 +readonly +fast :1 :1 :1 ~3 +@read +@string +@fast ~0 ~1 {keys3} ~0 _")
        );
    }

    #[test]
    fn docs_omits_unknown_commands() {
        let summary = "Discards the queued commands of a transaction.";
        assert_eq!(
            run(Proto::Resp3, "COMMAND DOCS discard nope", |_| true),
            format!(
                "%1 $7 discard %4 $7 summary ${} {summary} $5 since $5 2.0.0 $5 group $12 transactions \
                 $10 complexity $45 O(N), when N is the number of queued commands",
                summary.len()
            )
        );
    }

    #[test]
    fn subcommands_are_named_with_their_container() {
        assert!(reply_to("COMMAND INFO config|get").starts_with("*1 *10 $10 config|get :-3"));
        assert_eq!(reply_to("COMMAND INFO get|x"), "*1 $-1");
        assert_eq!(reply_to("COMMAND INFO a|b|c"), "*1 $-1");
    }

    #[test]
    fn list_filters() {
        assert_eq!(reply_to("COMMAND LIST FILTERBY PATTERN CONFIG|[g-h]*"), "*2 $10 config|get $11 config|help");
        assert_eq!(reply_to("COMMAND LIST filterby aclcat nope"), "*0");
        assert_eq!(reply_to("COMMAND LIST filterby module x"), "*0");
        assert_eq!(reply_to("COMMAND LIST filterby pattern"), "-ERR syntax error");
        assert_eq!(reply_to("COMMAND LIST filterby age 3"), "-ERR syntax error");
    }

    #[test]
    fn getkeys_replies_and_errors() {
        assert_eq!(reply_to("COMMAND GETKEYS mset a 1 b 2"), "*2 $1 a $1 b");
        assert_eq!(reply_to("COMMAND GETKEYSANDFLAGS get a"), "*1 *2 $1 a *2 +RO +access");
        assert_eq!(reply_to("COMMAND GETKEYS eval s 0"), "*0");
        assert_eq!(reply_to("COMMAND GETKEYS xread x a 0"), "-ERR Invalid arguments specified for command");
        assert_eq!(reply_to("COMMAND GETKEYS get"), "-ERR Invalid number of arguments specified for command");
        assert_eq!(reply_to("COMMAND GETKEYS ping"), "-ERR The command has no key arguments");
        assert_eq!(reply_to("COMMAND GETKEYS nope"), "-ERR Invalid command specified");
    }

    #[test]
    fn hidden_commands_are_omitted() {
        let visible = |spec: &Spec| ["get", "config", "config|get"].contains(&spec.full_name());
        let run = |line| run(Proto::Resp2, line, visible);
        assert_eq!(run("COMMAND COUNT"), ":2");
        assert_eq!(run("COMMAND LIST"), "*3 $3 get $6 config $10 config|get");
        assert_eq!(run("COMMAND INFO set config|set"), "*2 $-1 $-1");
        assert!(
            run("COMMAND INFO config").ends_with("*0 *0 *0"),
            "the only subcommand must come last and have no subcommands"
        );
        assert_eq!(run("COMMAND GETKEYS set a b"), "-ERR Invalid command specified");
    }

    #[test]
    fn help_lists_subcommands() {
        let help = reply_to("COMMAND HELP");
        assert!(help.starts_with("*17 +COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"), "{help}");
        assert!(help.ends_with("+HELP +    Prints this help."));
    }
}
