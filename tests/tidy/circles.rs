//! Forbids direct and indirect import cycles between sibling modules. Imports in a module's descendants are attributed to the
//! module. A parent and its children may import from each other.

use super::{Source, blank, without_tests};
use std::collections::{BTreeMap, BTreeSet};

/// A module's path relative to `src`, such as `["data", "plane"]`.
type Path = Vec<String>;

/// The import graph of the modules in each directory.
type Edges = BTreeMap<Path, BTreeMap<String, BTreeSet<String>>>;

/// Adds a violation for each cycle.
pub fn check(sources: &[Source], violations: &mut Vec<String>) {
    for (folder, edges) in imports_by_folder(sources) {
        for cycle in find_cycles(&edges) {
            violations.push(format!(
                "src/{}: {} import from each other. Fix: move what they share below them.",
                folder.join("/"),
                cycle.join(", ")
            ));
        }
    }
}

fn imports_by_folder(sources: &[Source]) -> Edges {
    let files: Vec<(Path, &Source)> = sources
        .iter()
        .filter_map(|source| Some((module_path(&source.path)?, source)))
        .filter(|(path, _)| !path.iter().any(|name| is_for_tests(name)))
        .collect();
    let known: BTreeSet<&Path> = files.iter().map(|(path, _)| path).collect();
    let roots = || files.iter().filter(|(_, source)| source.path.ends_with("/lib.rs")).map(|(path, _)| path);
    let mut edges = Edges::new();
    for (from, source) in &files {
        let root = roots().filter(|root| from.starts_with(root)).max().expect("a crate root");
        for target in named_paths(without_tests(&source.code), root, from, &known) {
            let target = (1..=target.len()).rev().map(|end| &target[..end]).find(|path| known.contains(&path.to_vec()));
            let Some(target) = target else { continue };
            let common = from.iter().zip(target).take_while(|(a, b)| a == b).count();
            if common < from.len() && common < target.len() {
                let folder = edges.entry(from[..common].to_vec()).or_default();
                folder.entry(from[common].clone()).or_default().insert(target[common].clone());
            }
        }
    }
    edges
}

/// Returns the module path of a file under `src`, or `None` if the file is not part of the library.
fn module_path(file: &str) -> Option<Path> {
    let path = file.strip_prefix("src/")?.strip_suffix(".rs")?;
    let mut names: Path = path.split('/').map(str::to_string).collect();
    match names.last()?.as_str() {
        "main" => return None,
        "mod" | "lib" => drop(names.pop()),
        _ => {}
    }
    Some(names)
}

fn is_for_tests(module: &str) -> bool {
    module.ends_with("tests") || matches!(module, "testing" | "exploits" | "arbitrary" | "any_command" | "any_payload")
}

/// Returns every crate-internal path in `code`, which is the module `here` of the crate at `root`.
fn named_paths(code: &str, root: &Path, here: &Path, known: &BTreeSet<&Path>) -> Vec<Path> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("::") {
        let head = identifier_before(code, at);
        let start = at - head.len();
        if code[..start].ends_with("::") || code[..start].ends_with('.') {
            continue;
        }
        let (base, rest) = match head {
            "crate" => (root.clone(), &code[at + 2..]),
            "self" => (here.clone(), &code[at + 2..]),
            "super" => {
                let (mut base, mut rest) = (here.clone(), &code[at + 2..]);
                base.pop();
                while let Some(further) = rest.strip_prefix("super::") {
                    base.pop();
                    rest = further;
                }
                (base, rest)
            }
            child if known.contains(&[here.as_slice(), &[child.to_string()]].concat()) => {
                (here.clone(), &code[start..])
            }
            _ => continue,
        };
        expand(base, rest, &mut found);
    }
    found
}

fn identifier_before(code: &str, end: usize) -> &str {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    let start = code[..end].rfind(|letter| !is_part(letter)).map_or(0, |at| at + 1);
    &code[start..end]
}

/// Expands the path or group at the start of `rest`, such as `a::b` or `{a, b::{c, d}}`, and adds each path to `found` with the
/// prefix `base`. Returns the remaining text.
fn expand<'c>(mut base: Path, mut rest: &'c str, found: &mut Vec<Path>) -> &'c str {
    loop {
        rest = rest.trim_start();
        if let Some(mut group) = rest.strip_prefix('{') {
            loop {
                group = expand(base.clone(), group, found).trim_start();
                match group.strip_prefix(',') {
                    Some(next) if !next.trim_start().starts_with('}') => group = next,
                    _ => return group.trim_start_matches([',', ' ', '\n']).strip_prefix('}').unwrap_or(group),
                }
            }
        }
        let end = rest.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(rest.len());
        if end > 0 && &rest[..end] != "self" {
            base.push(rest[..end].to_string());
        }
        rest = &rest[end..];
        match rest.strip_prefix("::") {
            Some(next) if next.starts_with(|letter: char| letter.is_alphabetic() || matches!(letter, '_' | '{')) => {
                rest = next;
            }
            _ => {
                found.push(base);
                return rest;
            }
        }
    }
}

/// Returns the groups of modules that form cycles (the strongly connected components).
fn find_cycles(edges: &BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<String>> {
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        edges.keys().map(|from| (from, reachable_from(edges, from))).collect();
    let mut groups = BTreeSet::new();
    for (module, others) in &reached {
        if others.contains(module) {
            let back = |other: &&&String| reached.get(**other).is_some_and(|theirs| theirs.contains(module));
            groups.insert(others.iter().filter(back).map(|name| name.to_string()).collect::<Vec<_>>());
        }
    }
    groups.into_iter().collect()
}

fn reachable_from<'e>(edges: &'e BTreeMap<String, BTreeSet<String>>, from: &String) -> BTreeSet<&'e String> {
    let (mut reached, mut waiting) = (BTreeSet::new(), vec![from]);
    while let Some(module) = waiting.pop() {
        for next in edges.get(module).into_iter().flatten() {
            if reached.insert(next) {
                waiting.push(next);
            }
        }
    }
    reached
}

#[test]
fn detects_indirect_cycles() {
    let source = |path: &str, text: &str| Source { path: path.into(), text: text.into(), code: blank(text) };
    let sources = [
        source("src/lib.rs", "mod a; mod b; mod c;"),
        source("src/a/mod.rs", "mod deep; use crate::{b::{self, X}, c};"),
        source("src/a/deep.rs", "use super::Y; // use crate::c"),
        source("src/b.rs", "fn f() { super::c::g() }"),
        source("src/c.rs", "use crate::a::deep::Z;"),
        source("src/e/lib.rs", "mod a; mod b;"),
        source("src/e/a.rs", "use crate::b;"),
        source("src/e/b.rs", "use crate::a;"),
        source("src/d.rs", "use crate::a; #[cfg(test)]\nmod tests {\nuse crate::d; }"),
    ];
    let edges = imports_by_folder(&sources);
    assert_eq!(find_cycles(&edges[&Path::new()]), [["a", "b", "c"]]);
    assert_eq!(find_cycles(&edges[&vec!["e".to_string()]]), [["a", "b"]]);
    assert_eq!(edges.len(), 2, "a module and its children may import from each other");
}
