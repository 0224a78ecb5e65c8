//! The length limit for functions.

use super::{Source, identifier};

/// The most lines a function has.
const MAX_LINES: usize = 80;

/// Finds what is too large below `src`.
pub fn check(sources: &[Source], violations: &mut Vec<String>) {
    for source in sources.iter().filter(|source| source.module().is_some()) {
        for (line, name, function) in items(&source.code, "fn ") {
            let lines = function.lines().count();
            if lines > MAX_LINES {
                violations.push(format!(
                    "{}:{line}: `{name}` has {lines} lines, above {MAX_LINES}. Cure: give its steps names.",
                    source.path
                ));
            }
        }
    }
}

/// Returns what begins with `keyword` and has a body in braces: its line, its name, and its text up to the end of the body.
fn items<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = (usize, &'a str, &'a str)> {
    code.match_indices(keyword).filter_map(move |(at, _)| {
        let is_word = !code[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_');
        let (name, item) = (identifier(&code[at + keyword.len()..]), &code[at..]);
        let end = end_of_body(item).filter(|_| is_word && !name.is_empty())?;
        Some((code[..at].matches('\n').count() + 1, name, &item[..end]))
    })
}

/// Returns where the body in braces ends that comes first in `item`; nothing, if the item has none.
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
fn sizes_are_those_of_whole_items() {
    let code = "fn a(b: [u8; 2]) -> C {\n    if d {\n    }\n}\ntrait E {\n    fn f(&self);\n}\nfn g() {}\n";
    let found: Vec<_> = items(code, "fn ").map(|(line, name, text)| (line, name, text.lines().count())).collect();
    assert_eq!(found, [(1, "a", 4), (8, "g", 1)]);
}
