//! Keeps `Plane` from growing, and keeps admission and completion in one place each.

use super::sizes::items;
use super::{Source, identifiers, without_tests};

const MAX_METHODS: usize = 380;

/// The most functions and types that take a `Plane` instead of being its methods. The handlers of commands do not count.
const MAX_OTHER_USERS: usize = 18;

/// The modules that borrow only what they need.
const WITHOUT_PLANE: [&str; 5] =
    ["admission.rs", "completion.rs", "cross_core/completion", "executor/", "push/messenger.rs"];

/// Functions, and the only files that may name them.
const OWNERS: [(&str, &[&str]); 2] =
    [("write_entry", &["completion.rs"]), ("admit_again", &["admission.rs", "role.rs"])];

pub fn check(sources: &[Source], violations: &mut Vec<String>) {
    let (mut methods, mut others) = (0, 0);
    for source in sources {
        let Some(path) = source.path.strip_prefix("src/data/plane/") else { continue };
        if path.contains("tests") || path.starts_with("testing") || path.starts_with("any_") {
            continue;
        }
        let code = without_tests(&source.code);
        let blocks =
            Vec::from_iter(items(code, "impl ").filter(|(_, name, _)| *name == "Plane").map(|(.., block)| block));
        methods += blocks.iter().map(|block| items(block, "fn ").count()).sum::<usize>();
        let is_other_user = |(_, _, item): &(usize, &str, &str)| {
            let head = if item.starts_with("fn ") { item.split('{').next().unwrap_or_default() } else { item };
            identifiers(head).any(|(_, word)| word == "Plane")
                && !blocks.iter().any(|block| block.contains(item))
                && !(head.contains("ClientSlot") && head.trim_end().ends_with("Done"))
        };
        others += items(code, "fn ")
            .chain(items(code, "struct ").filter(|(_, name, _)| *name != "Plane"))
            .filter(is_other_user)
            .count();
        for (line, word) in identifiers(code) {
            if word == "Plane" && WITHOUT_PLANE.iter().any(|start| path.starts_with(start)) {
                violations
                    .push(format!("{}:{line}: names `Plane`. Fix: borrow only the fields that it needs.", source.path));
            }
            if OWNERS.iter().any(|(name, owners)| word == *name && !owners.iter().any(|start| path.starts_with(start)))
            {
                violations.push(format!("{}:{line}: names `{word}`. Fix: call `admit` or `complete`.", source.path));
            }
        }
    }
    assert!(methods > MAX_METHODS / 2, "the methods of `Plane` were not found");
    if methods > MAX_METHODS {
        violations.push(format!(
            "`Plane` has {methods} methods, above {MAX_METHODS}. Fix: move some to the type whose state they use."
        ));
    }
    if others > MAX_OTHER_USERS {
        violations.push(format!(
            "{others} functions and types take a `Plane`, above {MAX_OTHER_USERS}. Fix: pass them only what they use."
        ));
    }
}
