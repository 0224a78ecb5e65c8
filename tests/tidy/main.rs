//! Checks the project rules that the compiler does not: layering, restricted identifiers, file and function sizes, and unused
//! files. All violations are reported together, each with a suggested fix.

mod circles;
mod plane;
mod sizes;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules that each top-level module may import, lowest layer first. A row may list only modules of earlier rows.
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("slot", &["base"]),
    ("resp", &["base"]),
    ("ring", &["base"]),
    ("mesh", &["base"]),
    ("tls", &["base"]),
    ("contract", &["base", "slot", "resp", "mesh"]),
    ("data", &["base", "slot", "resp", "mesh", "contract"]),
    ("cluster", &["base", "slot", "resp", "mesh", "contract"]),
    ("replication", &["base", "slot", "resp", "mesh", "contract"]),
    ("cores", &["base", "slot", "resp", "ring", "mesh", "contract", "data", "cluster", "replication", "tls"]),
    ("node", &["base", "slot", "resp", "ring", "mesh", "contract", "data", "cluster", "replication", "tls", "cores"]),
    ("tools", &["base", "slot", "resp", "contract", "data", "cluster", "node", "tls"]),
];

/// Identifiers that only certain modules may use outside tests.
const RESTRICTIONS: &[Restriction] = &[
    Restriction { identifiers: &["io_uring"], owners: &["ring"], fix: "go through `ring`, which owns io_uring" },
    Restriction { identifiers: &["openssl"], owners: &["tls"], fix: "go through `tls`, which owns OpenSSL" },
    Restriction { identifiers: &["glommio", "tokio"], owners: &["cores"], fix: "go through `cores::bus::runtime`" },
    Restriction {
        identifiers: &["atomic", "AtomicBool", "AtomicU64", "AtomicUsize"],
        owners: &["mesh"],
        fix: "send a message over `mesh`, or list the file in ATOMICS_ALLOWED with the reason",
    },
    Restriction {
        identifiers: &["thread_local"],
        owners: &["base", "cores", "node"],
        fix: "use a field, because a data core's state moves between threads",
    },
    Restriction {
        identifiers: &["socket2", "TcpStream", "TcpListener", "UdpSocket", "UnixStream", "UnixListener"],
        owners: &["ring", "cores", "node"],
        fix: "return an action; sockets belong to `cores`, `ring` and `node`",
    },
];

/// Files outside `mesh` that need an atomic, each with its reason.
const ATOMICS_ALLOWED: &[(&str, &str)] = &[
    ("src/ring/buffers.rs", "the tail of a buffer ring is shared with the kernel, not with a core"),
    ("src/base/heap/relocator.rs", "a process-wide switch of the simulator"),
    ("src/base/user_data.rs", "a process-wide switch of the log"),
    ("src/data/script/ambient.rs", "scripts on all cores draw from one random sequence, and cannot wait for a message"),
    ("src/data/storage/types/json/tree/numbers.rs", "a cache of constants, each of which is written once"),
];

/// The maximum file length, so that a file can be read in one sitting.
const MAX_LINES: usize = 620;

struct Restriction {
    identifiers: &'static [&'static str],
    owners: &'static [&'static str],
    fix: &'static str,
}

/// A source file, prepared for the checks.
struct Source {
    /// The path relative to the repository root.
    path: String,
    text: String,
    /// `text` with comments and literals replaced by spaces. Line numbers are preserved.
    code: String,
}

#[test]
fn sources_follow_project_rules() {
    let sources = read_all(&["src", "tests", "benches", "fuzz/fuzz_targets"]);
    let mut violations = Vec::new();
    for source in &sources {
        check_shape(source, &mut violations);
        if source.module().is_some() {
            check_imports(source, &mut violations);
            check_restricted_identifiers(source, &mut violations);
            check_unfinished(source, &mut violations);
            check_descriptions(source, &mut violations);
        }
    }
    check_dead_files(&sources, &mut violations);
    circles::check(&sources, &mut violations);
    sizes::check(&sources, &mut violations);
    plane::check(&sources, &mut violations);
    assert!(violations.is_empty(), "{} violations:\n{}\n", violations.len(), violations.join("\n"));
}

fn check_shape(source: &Source, violations: &mut Vec<String>) {
    let lines = source.text.lines().count();
    if lines > MAX_LINES {
        violations.push(format!("{}: {lines} lines, above {MAX_LINES}. Fix: split it by purpose.", source.path));
    }
    if !source.text.starts_with("//!") {
        violations.push(format!("{}: no header. Fix: begin with `//!`: purpose, owner, invariants.", source.path));
    }
}

fn check_imports(source: &Source, violations: &mut Vec<String>) {
    let Some(module) = source.module() else { return };
    let Some((_, allowed)) = LAYERS.iter().find(|(name, _)| *name == module) else {
        if !matches!(module, "lib" | "main") {
            violations.push(format!("{}: `{module}` is in no layer. Fix: give it a row in LAYERS.", source.path));
        }
        return;
    };
    // Only `tools` is in the root crate, where a path can name a layer. The other layers name each other's crates.
    let paths = if module == "tools" { imports(&source.code) } else { Vec::new() };
    let crates = identifiers(&source.code).filter_map(|(line, word)| Some((line, layer_of(word)?.to_string())));
    for (line, import) in crates.chain(paths) {
        let ours = LAYERS.iter().any(|(name, _)| *name == import);
        if ours && import != module && !allowed.contains(&import.as_str()) {
            violations.push(format!(
                "{}:{line}: `{module}` imports `{import}`. Fix: imports go down only; move what is shared into {}.",
                source.path,
                if module == "base" { "`base`" } else { "`contract` or below" },
            ));
        }
    }
}

/// Returns the layer of a workspace crate, such as `data` for `coreslot_plane`.
fn layer_of(name: &str) -> Option<&str> {
    let name = name.strip_prefix("coreslot_")?;
    Some(if matches!(name, "storage" | "search" | "command" | "script" | "plane") { "data" } else { name })
}

fn check_restricted_identifiers(source: &Source, violations: &mut Vec<String>) {
    let Some(module) = source.module() else { return };
    if source.path.ends_with("/tests.rs")
        || source.path.contains("/tests/")
        || source.path.ends_with("plane/testing.rs")
    {
        return;
    }
    let code = without_tests(&source.code);
    // Calling a keyed handler needs an `Exec`, which cannot be built without naming `assert_declared`.
    let (banned, fix) = match &source.path {
        path if path.starts_with("src/data/plane/executor/") => ("", ""),
        path if path.starts_with("src/data/plane/") => ("assert_declared", "run the command through `Executor`"),
        _ => ("", ""),
    };
    for (line, word) in identifiers(code).filter(|(_, word)| *word == banned) {
        violations.push(format!("{}:{line}: names `{word}`. Fix: {fix}.", source.path));
    }
    for restriction in RESTRICTIONS.iter().filter(|restriction| !restriction.owners.contains(&module)) {
        let is_exempt = restriction.owners == ["mesh"] && ATOMICS_ALLOWED.iter().any(|(path, _)| *path == source.path);
        for (line, word) in identifiers(code).filter(|(_, word)| restriction.identifiers.contains(word) && !is_exempt) {
            violations.push(format!("{}:{line}: names `{word}`. Fix: {}.", source.path, restriction.fix));
        }
    }
}

fn check_unfinished(source: &Source, violations: &mut Vec<String>) {
    for (index, line) in source.code.lines().enumerate() {
        for name in ["todo!", "unimplemented!", "dbg!"].into_iter().filter(|name| line.contains(name)) {
            violations.push(format!("{}:{}: `{name}`. Fix: finish it or take it out.", source.path, index + 1));
        }
    }
    for (index, line) in source.text.lines().enumerate() {
        for mark in ["TODO", "FIXME", "XXX"].into_iter().filter(|mark| line.contains(mark)) {
            violations.push(format!("{}:{}: {mark}. Fix: do it, or open an issue.", source.path, index + 1));
        }
    }
}

/// Reports functions whose doc comment begins with a question word instead of a verb.
fn check_descriptions(source: &Source, violations: &mut Vec<String>) {
    const QUESTIONS: [&str; 8] = ["Whether", "What", "Who", "Whose", "Which", "How", "Where", "When"];
    let mut first: Option<&str> = None;
    for (index, line) in source.text.lines().enumerate() {
        let line = line.trim();
        match line.strip_prefix("/// ") {
            Some(text) => first = first.or(Some(text)),
            None if line.starts_with("#[") || line.starts_with("///") => {}
            None => {
                let word = first.take().and_then(|text| text.split(' ').next());
                if line.split(' ').take(4).any(|word| word == "fn")
                    && let Some(word) = word.filter(|word| QUESTIONS.contains(word))
                {
                    violations.push(format!(
                        "{}:{}: the description begins with {word}. Fix: begin with a verb (Returns, Sends, ..).",
                        source.path,
                        index + 1
                    ));
                }
            }
        }
    }
}

/// Reports files under `src` that are not reachable through `mod` declarations.
fn check_dead_files(sources: &[Source], violations: &mut Vec<String>) {
    let mut reached = BTreeSet::new();
    let is_root = |path: &String| ["/lib.rs", "/main.rs", "/build.rs"].iter().any(|name| path.ends_with(name));
    let mut waiting: Vec<_> = sources.iter().map(|source| source.path.clone()).filter(is_root).collect();
    while let Some(path) = waiting.pop() {
        let Some(source) = sources.iter().find(|source| source.path == path) else { continue };
        if reached.insert(path.clone()) {
            let folder = submodule_folder(&path);
            let names = declared_modules(&source.code);
            waiting.extend(names.flat_map(|name| [format!("{folder}/{name}.rs"), format!("{folder}/{name}/mod.rs")]));
        }
    }
    for source in sources.iter().filter(|source| source.path.starts_with("src/") && !reached.contains(&source.path)) {
        violations.push(format!("{}: no `mod` line leads here. Fix: declare it or delete it.", source.path));
    }
}

/// Returns the directory that holds the submodules of the file at `path`.
fn submodule_folder(path: &str) -> String {
    let (folder, name) = path.rsplit_once('/').expect("below src");
    match name {
        "lib.rs" | "main.rs" | "mod.rs" => folder.to_string(),
        _ => format!("{folder}/{}", name.trim_end_matches(".rs")),
    }
}

/// Returns the name in each `mod name;` declaration.
fn declared_modules(code: &str) -> impl Iterator<Item = &str> {
    code.lines().filter_map(|line| {
        let declaration = line.trim().strip_suffix(';')?;
        let (before, name) = declaration.rsplit_once(' ')?;
        (before == "mod" || before.ends_with(" mod")).then_some(name)
    })
}

/// Returns the top-level modules that `code` refers to, with line numbers. These are the names after `crate::`, `coreslot::` or
/// `super::super::` (which may reach the crate root), including those in groups.
fn imports(code: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for anchor in ["crate::", "super::super::", "coreslot::"] {
        for (at, _) in code.match_indices(anchor) {
            if code[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_' || before == '$') {
                continue;
            }
            let line = code[..at].lines().count().max(1);
            let after = &code[at + anchor.len()..];
            match after.strip_prefix('{') {
                Some(group) => found.extend(group_heads(group).into_iter().map(|name| (line, name))),
                None => found.push((line, identifier(after).to_string())),
            }
        }
    }
    found
}

/// Returns the first segment of each path in a group such as `{a::b, c::{d, e}}`. `group` starts after the opening brace.
fn group_heads(group: &str) -> Vec<String> {
    let (mut heads, mut depth, mut at_head) = (Vec::new(), 0, true);
    for (at, letter) in group.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => at_head = true,
            _ if at_head && depth == 0 && !letter.is_whitespace() => {
                heads.push(identifier(&group[at..]).to_string());
                at_head = false;
            }
            _ => {}
        }
    }
    heads
}

fn identifier(text: &str) -> &str {
    &text[..text.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(text.len())]
}

/// Returns all identifiers with their line numbers.
fn identifiers(code: &str) -> impl Iterator<Item = (usize, &str)> {
    code.lines().enumerate().flat_map(|(index, line)| {
        let identifiers = line.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        identifiers.filter(|word| !word.is_empty()).map(move |word| (index + 1, word))
    })
}

/// Returns `code` without its test module, which by convention comes last.
fn without_tests(code: &str) -> &str {
    code.split_once("#[cfg(test)]\nmod tests {").map_or(code, |(before, _)| before)
}

/// Replaces comments, strings and character literals with spaces. Line breaks are preserved.
fn blank(text: &str) -> String {
    let (mut code, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(letter) = rest.chars().next() {
        let skipped = match rest.as_bytes() {
            [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
            [b'/', b'*', ..] => rest.find("*/").map_or(rest.len(), |end| end + 2),
            [b'"', ..] => quoted_len(rest, '"'),
            [b'r', b'"' | b'#', ..] if !code.ends_with(|before: char| before.is_alphanumeric() || before == '_') => {
                raw_string_len(rest)
            }
            [b'\'', b'\\', ..] => quoted_len(rest, '\''),
            [b'\'', ..] if rest.chars().nth(2) == Some('\'') => quoted_len(rest, '\''),
            _ => 0,
        };
        if skipped == 0 {
            code.push(letter);
            rest = &rest[letter.len_utf8()..];
        } else {
            code.extend(rest[..skipped].chars().map(|letter| if letter == '\n' { '\n' } else { ' ' }));
            rest = &rest[skipped..];
        }
    }
    code
}

/// Returns the length of the literal at the start of `rest`, both quotes included.
fn quoted_len(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, letter) in rest.char_indices().skip(1) {
        match letter {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if letter == quote => return at + letter.len_utf8(),
            _ => {}
        }
    }
    rest.len()
}

/// Returns the length of the raw string at the start of `rest`, or 0 if `rest` starts with a raw identifier.
fn raw_string_len(rest: &str) -> usize {
    let hashes = rest[1..].len() - rest[1..].trim_start_matches('#').len();
    let Some(body) = rest[1 + hashes..].strip_prefix('"') else { return 0 };
    let end = format!("\"{}", "#".repeat(hashes));
    body.find(&end).map_or(rest.len(), |at| 2 + hashes + at + end.len())
}

impl Source {
    /// Returns the file's top-level module, such as `data` for `src/data/key.rs`, or `None` if the file is outside `src`.
    fn module(&self) -> Option<&str> {
        self.path.strip_prefix("src/").map(identifier)
    }
}

fn read_all(folders: &[&str]) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    for folder in folders {
        collect(&root.join(folder), &mut paths);
    }
    paths.sort();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("a source file is readable text");
        let path = path.strip_prefix(root).expect("below the root").to_string_lossy().into_owned();
        Source { path, code: blank(&text), text }
    };
    paths.into_iter().map(read).collect()
}

/// Recursively adds the Rust files in `folder` to `paths`. Ignores a missing directory.
fn collect(folder: &Path, paths: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for path in entries.map(|entry| entry.expect("a folder is readable").path()) {
        if path.is_dir() {
            collect(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

mod rule_tests {
    use super::*;

    fn source(path: &str, text: &str) -> Source {
        Source { path: path.into(), text: text.into(), code: blank(text) }
    }

    fn violations(check: fn(&Source, &mut Vec<String>), path: &str, text: &str) -> usize {
        let mut found = Vec::new();
        check(&source(path, text), &mut found);
        found.len()
    }

    #[test]
    fn layers_import_only_lower_layers() {
        for (row, (name, allowed)) in LAYERS.iter().enumerate() {
            for lower in *allowed {
                assert!(LAYERS[..row].iter().any(|(above, _)| above == lower), "{name} may import {lower}");
            }
        }
        assert!(LAYERS.iter().all(|(name, allowed)| *name == "node" || *name == "cores" || !allowed.contains(&"ring")));
    }

    #[test]
    fn every_form_of_import_is_seen() {
        let text = "use crate::cluster::x;\nuse crate::{base::y, node::{a, b}};\nfn f() { crate::ring::g() }\nuse super::super::cores::z;";
        let names: Vec<_> = imports(text).into_iter().map(|(line, name)| format!("{line} {name}")).collect();
        assert_eq!(names, ["1 cluster", "2 base", "2 node", "3 ring", "4 cores"]);
        assert_eq!(violations(check_imports, "src/tools/top.rs", text), 2);
        let text = "use coreslot_base::x; use coreslot_plane::y; use coreslot_ring::z; use crate::node;";
        assert_eq!(violations(check_imports, "src/cluster/view.rs", text), 2);
    }

    #[test]
    fn comments_and_literals_are_not_code() {
        let text = "// crate::ring\nlet a = \"crate::ring \\\" x\"; /* crate::ring */ let b = r#\"crate::ring\"#; '\"'; 'a: loop {}";
        assert_eq!(blank(text).split_whitespace().collect::<Vec<_>>().join(" "), "let a = ; let b = ; ; 'a: loop {}");
        assert_eq!(blank(text).len(), text.len());
    }

    #[test]
    fn restricts_identifiers_to_owners_and_tests() {
        let text = "use std::sync::atomic::AtomicU64;";
        assert_eq!(violations(check_restricted_identifiers, "src/data/key.rs", text), 2);
        assert_eq!(violations(check_restricted_identifiers, "src/mesh/parker.rs", text), 0);
        assert_eq!(violations(check_restricted_identifiers, "src/data/key/tests.rs", text), 0);
        let in_tests = format!("#[cfg(test)]\nmod tests {{\n{text}\n}}");
        assert_eq!(violations(check_restricted_identifiers, "src/data/key.rs", &in_tests), 0);
    }

    #[test]
    fn a_file_without_mod_line_is_dead() {
        let sources = [
            source("src/lib.rs", "pub mod a;\nmod gone { }"),
            source("src/a/mod.rs", "#[cfg(test)]\nmod tests;\npub(super) mod b;"),
            source("src/a/b.rs", "mod c;"),
            source("src/a/b/c.rs", ""),
            source("src/a/tests.rs", ""),
            source("src/a/dead.rs", "// mod c;"),
        ];
        let mut found = Vec::new();
        check_dead_files(&sources, &mut found);
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("src/a/dead.rs"));
    }

    #[test]
    fn detects_question_descriptions() {
        let text =
            "/// Whether it is.\n#[inline]\npub fn a() {}\n/// Returns whether.\nfn b() {}\n/// What it is.\nstruct C;";
        assert_eq!(violations(check_descriptions, "src/a.rs", text), 1);
    }

    #[test]
    fn detects_unfinished_code() {
        assert_eq!(violations(check_unfinished, "src/a.rs", &["to", "do!() // TO", "DO: later"].concat()), 2);
        assert_eq!(violations(check_shape, "src/a.rs", &"\n".repeat(MAX_LINES + 1)), 2);
    }
}
