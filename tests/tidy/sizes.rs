//! The length limit for functions.

use super::{Source, identifier};

/// The maximum function length.
const MAX_LINES: usize = 80;

/// Reports functions under `src` that exceed the limit.
pub fn check(sources: &[Source], violations: &mut Vec<String>) {
    for source in sources.iter().filter(|source| source.module().is_some()) {
        for (line, name, function) in items(&source.code, "fn ") {
            let lines = function.lines().count();
            if lines > MAX_LINES {
                violations.push(format!(
                    "{}:{line}: `{name}` has {lines} lines, above {MAX_LINES}. Fix: extract helper functions.",
                    source.path
                ));
            }
        }
    }
}

/// Returns the line number, name and text of each item that starts with `keyword` and has a body in braces.
pub fn items<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = (usize, &'a str, &'a str)> {
    code.match_indices(keyword).filter_map(move |(at, _)| {
        let is_word = !code[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_');
        let (name, item) = (identifier(&code[at + keyword.len()..]), &code[at..]);
        let end = end_of_body(item).filter(|_| is_word && !name.is_empty())?;
        Some((code[..at].matches('\n').count() + 1, name, &item[..end]))
    })
}

/// Returns the offset just past the item's closing brace, or `None` if it has no body.
fn end_of_body(item: &str) -> Option<usize> {
    let (mut braces, mut others) = (0, 0);
    for (at, letter) in item.char_indices() {
        match letter {
            '(' | '[' => others += 1,
            ')' | ']' => others -= 1,
            ';' if (braces, others) == (0, 0) => return None,
            '{' => braces += 1,
            '}' => braces -= 1,
            _ => continue,
        }
        if letter == '}' && braces == 0 {
            return Some(at + 1);
        }
    }
    None
}

#[test]
fn measures_whole_items() {
    let code = "fn a(b: [u8; 2]) -> C {\n    if d {\n    }\n}\ntrait E {\n    fn f(&self);\n}\nfn g() {}\n";
    let found: Vec<_> = items(code, "fn ").map(|(line, name, text)| (line, name, text.lines().count())).collect();
    assert_eq!(found, [(1, "a", 4), (8, "g", 1)]);
}
