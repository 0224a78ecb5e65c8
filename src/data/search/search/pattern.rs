//! Compares terms with prefixes, wildcards and other patterns.

use crate::query::Pattern;
use smallvec::SmallVec;

/// Returns the bytes with which every matching term begins.
pub(crate) fn prefix(pattern: &Pattern) -> &[u8] {
    match pattern {
        Pattern::Exact(text) | Pattern::Prefix(text) => text,
        Pattern::Wildcard(text) => text.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
        Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => b"",
    }
}

/// Returns whether `term` matches, and adds the work to `work`.
pub(crate) fn matches(pattern: &Pattern, term: &[u8], work: &mut usize) -> bool {
    *work += 15 + term.len() / 4;
    match pattern {
        Pattern::Exact(text) => term == &**text,
        Pattern::Prefix(text) => term.starts_with(text),
        Pattern::Suffix(text) => term.ends_with(text),
        Pattern::Infix(text) => memchr::memmem::find(term, text).is_some(),
        Pattern::Wildcard(text) => matches_wildcard(text, term, work),
        Pattern::Fuzzy(text, distance) => !term.is_empty() && is_near(text, term, usize::from(*distance), work),
    }
}

fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

fn matches_wildcard(pattern: &[u8], term: &[u8], work: &mut usize) -> bool {
    let after_character = |at: usize| at + 1 + term[at + 1..].iter().take_while(|byte| is_continuation(**byte)).count();
    let (mut next, mut at) = (0, 0);
    // The position after the last star, and where the text that follows it was last tried.
    let mut star = None;
    while at < term.len() {
        *work += 2;
        match pattern[next..] {
            [b'*'] => return true,
            [b'*', ..] => {
                next += 1;
                star = Some((next, at));
            }
            [b'?', ..] => (next, at) = (next + 1, after_character(at)),
            [b'\\', byte, ..] if byte == term[at] => (next, at) = (next + 2, at + 1),
            [byte, ..] if byte == term[at] && byte != b'\\' => (next, at) = (next + 1, at + 1),
            _ => {
                let Some((after_star, tried)) = star else { return false };
                (next, at) = (after_star, after_character(tried));
                star = Some((next, at));
            }
        }
    }
    pattern[next..].iter().all(|byte| *byte == b'*')
}

/// Returns a number for each character.
fn characters(text: &[u8]) -> SmallVec<[u32; 32]> {
    let characters = text.chunk_by(|_, next| is_continuation(*next));
    characters.map(|bytes| bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte))).collect()
}

/// Returns whether at most `edits` insertions, deletions and substitutions of characters turn one text into the other.
fn is_near(one: &[u8], other: &[u8], edits: usize, work: &mut usize) -> bool {
    fn within(one: &[u32], other: &[u32], edits: usize, work: &mut usize) -> bool {
        let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
        *work += 4 + same;
        match (&one[same..], &other[same..]) {
            _ if one.len().abs_diff(other.len()) > edits => false,
            ([], _) | (_, []) => true,
            _ if edits == 0 => false,
            (one, other) => {
                [(1, 1), (1, 0), (0, 1)].iter().any(|(a, b)| within(&one[*a..], &other[*b..], edits - 1, work))
            }
        }
    }
    let is_ascii = one.is_ascii() && other.is_ascii();
    if one.len().abs_diff(other.len()) > if is_ascii { edits } else { 4 * edits } {
        return false;
    }
    *work += 3 * (one.len() + other.len());
    within(&characters(one), &characters(other), edits, work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_characters() {
        for (pattern, term, expected) in [
            ("a*c", "abbc", true),
            ("a*c", "abcb", false),
            ("*", "", true),
            ("?", "", false),
            ("caf?", "café", true),
            ("caf??", "café", false),
            ("*ab*ab", "xababab", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("a\\", "a\\", false),
        ] {
            assert_eq!(matches_wildcard(pattern.as_bytes(), term.as_bytes(), &mut 0), expected, "{pattern} {term}");
        }
    }

    #[test]
    fn fuzzy_distance_counts_characters() {
        for (one, other, distance) in
            [("kitten", "sitting", 3), ("ab", "ba", 2), ("cafe", "café", 1), ("", "ab", 2), ("東京", "京", 1)]
        {
            assert!(is_near(one.as_bytes(), other.as_bytes(), distance, &mut 0), "{one} {other}");
            assert!(!is_near(one.as_bytes(), other.as_bytes(), distance - 1, &mut 0), "{one} {other}");
        }
    }
}
