//! Glob matching for KEYS, SCAN MATCH, PSUBSCRIBE and CONFIG GET. Pure functions.
//!
//! `*` matches any bytes, `?` matches one byte, and `[abc]`, `[a-z]` and `[^a]` match one byte of a class. `\` escapes the next
//! byte. Two quirks come from Redis: an unclosed class extends to the end of the pattern, and ranges compare bytes as signed.

use crate::limits;

/// Whether letters match regardless of their (ASCII) case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// Used for keys and channels.
    Sensitive,
    /// Used for directive and command names.
    Insensitive,
}

/// Returns whether `pattern` matches all of `text`.
///
/// Backtracks only to the most recent `*`, since retrying an earlier one cannot help. The cost is therefore at most the product
/// of the two lengths, even for hostile patterns. As in Redis, matching fails after more than [`MAX_STARS`](limits::MAX_STARS)
/// stars.
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    run::<false>(pattern, text, case)
}

/// Returns whether `pattern` matches `prefix` and ends with a wildcard `*`, so that it matches every text with that prefix.
#[doc(hidden)]
pub fn matches_all_with_prefix(pattern: &[u8], prefix: &[u8]) -> bool {
    run::<true>(pattern, prefix, Case::Sensitive)
}

#[inline(always)]
fn run<const NEEDS_FINAL_STAR: bool>(pattern: &[u8], text: &[u8], case: Case) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // The backtracking point: after a mismatch, the last `*` consumes one more byte and matching resumes after it.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let mut stars = 0;
    loop {
        match (pattern, text) {
            ([b'*', rest @ ..], _) => {
                let rest = &rest[rest.iter().take_while(|byte| **byte == b'*').count()..];
                if rest.is_empty() {
                    return true;
                }
                stars += 1;
                if stars > limits::MAX_STARS {
                    return false;
                }
                pattern = rest;
                retry = Some((rest, text));
                continue;
            }
            ([], []) => return !NEEDS_FINAL_STAR,
            ([_, ..], [byte, after @ ..]) => {
                if let Some(rest) = step(pattern, *byte, case) {
                    (pattern, text) = (rest, after);
                    continue;
                }
            }
            _ => {}
        }
        match retry {
            Some((after_star, [_, shorter @ ..])) => {
                retry = Some((after_star, shorter));
                (pattern, text) = (after_star, shorter);
            }
            _ => return false,
        }
    }
}

/// Matches `byte` against the first element of `pattern`, which must not be `*`. Returns the rest of the pattern on success.
fn step(pattern: &[u8], byte: u8, case: Case) -> Option<&[u8]> {
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'[', class @ ..] => {
            let (inside, rest) = in_class(class, byte, case);
            inside.then_some(rest)
        }
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => same(*literal, byte, case).then_some(rest),
        [] => None,
    }
}

/// Returns whether `byte` is in the class, and the rest of the pattern. `class` starts after the `[`.
fn in_class(class: &[u8], byte: u8, case: Case) -> (bool, &[u8]) {
    let (negated, mut class) = match class {
        [b'^', rest @ ..] => (true, rest),
        class => (false, class),
    };
    let mut found = false;
    loop {
        class = match class {
            [] => return (found != negated, class),
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
            [b']', rest @ ..] => return (found != negated, rest),
            [low, b'-', high, rest @ ..] => {
                found |= in_range(*low, *high, byte, case);
                rest
            }
            [literal, rest @ ..] => {
                found |= same(*literal, byte, case);
                rest
            }
        }
    }
}

fn in_range(low: u8, high: u8, byte: u8, case: Case) -> bool {
    let [low, high, byte] = [low, high, byte].map(|byte| fold(byte, case) as i8);
    (low.min(high)..=low.max(high)).contains(&byte)
}

fn same(a: u8, b: u8, case: Case) -> bool {
    fold(a, case) == fold(b, case)
}

fn fold(byte: u8, case: Case) -> u8 {
    match case {
        Case::Sensitive => byte,
        Case::Insensitive => byte.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn keys(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive)
    }

    #[test]
    fn only_a_final_wildcard_covers_a_prefix() {
        for (pattern, prefix) in [("*", ""), ("a:*", "a:"), ("a*", "a:b"), ("*:*", "a:"), ("[ab]?*", "b:")] {
            assert!(matches_all_with_prefix(pattern.as_bytes(), prefix.as_bytes()), "{pattern}");
        }
        for (pattern, prefix) in [("a:", "a:"), ("a:*", "a"), ("*:", "a:"), ("a\\*", "a*"), ("a[*", "a*"), ("?*", "")] {
            assert!(!matches_all_with_prefix(pattern.as_bytes(), prefix.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn wildcards_match_any_bytes() {
        for (pattern, text) in
            [("*", "x"), ("*", ""), ("h?llo", "hello"), ("h*o", "ho"), ("*a*b*", "xxaxxb"), ("a**", "a")]
        {
            assert!(keys(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [("h?llo", "hllo"), ("h*o", "hop"), ("?", ""), ("", "a"), ("a*b", "a")] {
            assert!(!keys(pattern, text), "{pattern} {text}");
        }
    }

    #[test]
    fn classes_support_literals_ranges_and_escapes() {
        for (pattern, text) in
            [("h[ae]llo", "hallo"), ("[a-c]", "b"), ("[c-a]", "b"), ("[^a]", "b"), ("[\\]]", "]"), ("[ab", "b")]
        {
            assert!(keys(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [("h[^ae]llo", "hello"), ("[]", "a"), ("[a-", "c"), ("[\\]]", "\\"), ("[", "[")] {
            assert!(!keys(pattern, text), "{pattern} {text}");
        }
    }

    #[test]
    fn backslash_escapes_unless_trailing() {
        assert!(keys("a\\*", "a*") && !keys("a\\*", "ab") && keys("a\\", "a\\") && keys("\\?\\[", "?["));
    }

    #[test]
    fn case_sensitivity_is_selectable() {
        assert!(matches(b"MAX*[A-C]", b"maxmemory-b", Case::Insensitive));
        assert!(!matches(b"MAX*", b"maxmemory", Case::Sensitive));
    }

    #[test]
    fn a_hostile_pattern_costs_no_more_than_the_product_of_the_lengths() {
        let pattern = "a*".repeat(2000) + "b";
        assert!(!keys(&pattern, &"a".repeat(4000)));
    }

    proptest! {
        #[test]
        fn every_text_matches_itself_when_escaped(text: Vec<u8>) {
            let pattern: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
            prop_assert!(matches(&pattern, &text, Case::Sensitive));
        }

        #[test]
        fn no_pattern_panics(pattern: Vec<u8>, text: Vec<u8>) {
            matches(&pattern, &text, Case::Insensitive);
        }
    }
}
