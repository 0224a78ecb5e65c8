//! Compares the positions of terms in a document. Each list has the ascending positions of one part of a query, and is not empty.

use crate::query::Proximity;
use smallvec::SmallVec;

pub(crate) type Positions = SmallVec<[u32; 4]>;

/// Returns whether one position of each list can be chosen so that they are as close as required.
pub(crate) fn is_close(lists: &[Positions], Proximity { slop, is_ordered }: Proximity) -> bool {
    let [first, rest @ ..] = lists else { return true };
    let max_span = u64::from(slop.unwrap_or(u32::MAX)) + rest.len() as u64;
    if is_ordered {
        let follow =
            |last: u32, list: &Positions| list.get(list.partition_point(|position| *position <= last)).copied();
        let mut spans = first.iter().map_while(|start| Some(rest.iter().try_fold(*start, follow)? - start));
        return spans.any(|span| u64::from(span) <= max_span);
    }
    let mut lists = SmallVec::<[&[u32]; 8]>::from_iter(lists.iter().map(|list| &list[..]));
    let mut highest = lists.iter().map(|list| list[0]).max().unwrap_or(0);
    while let Some(lowest) = lists.iter_mut().min_by_key(|list| list[0]) {
        // One word does not stand for all parts.
        if rest.is_empty() || (1..=max_span).contains(&u64::from(highest - lowest[0])) {
            return true;
        }
        *lowest = &lowest[1..];
        let Some(next) = lowest.first() else { break };
        highest = highest.max(*next);
    }
    false
}

/// Returns the number by which TFIDF and BM25 divide a score: the Euclidean norm of the gaps between neighboring lists, rounded
/// down. `parts` also counts the parts that have no positions.
pub(crate) fn spread(lists: &[Positions], parts: usize) -> f64 {
    let squares: u64 =
        lists.windows(2).map(|pair| u64::from(gap(&pair[0], &pair[1])).pow(2)).fold(0, u64::saturating_add);
    if squares == 0 { parts.saturating_sub(1).max(1) as f64 } else { squares.isqrt() as f64 }
}

/// Returns the smallest distance between two lists, or the first that is at most 1.
fn gap(mut one: &[u32], mut other: &[u32]) -> u32 {
    let mut smallest = u32::MAX;
    while let ([a, after_a @ ..], [b, after_b @ ..], 2..) = (one, other, smallest) {
        smallest = smallest.min(a.abs_diff(*b));
        if a < b { one = after_a } else { other = after_b }
    }
    smallest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close(lists: &[&[u32]], slop: u32, is_ordered: bool) -> bool {
        let lists = Vec::from_iter(lists.iter().map(|list| Positions::from_slice(list)));
        is_close(&lists, Proximity { slop: Some(slop), is_ordered })
    }

    #[test]
    fn slop_counts_the_words_between_terms() {
        assert!(close(&[&[1, 7], &[4, 8], &[9]], 0, true));
        assert!(!close(&[&[1], &[3], &[5]], 1, true));
        assert!(close(&[&[1], &[3], &[5]], 2, true));
        assert!(!close(&[&[5], &[4]], 9, true));
        assert!(close(&[&[5], &[1, 4]], 0, false));
        assert!(!close(&[&[5], &[1, 7]], 0, false));
    }

    #[test]
    fn repeated_word_must_occur_twice() {
        for is_ordered in [true, false] {
            assert!(!close(&[&[2], &[2]], 0, is_ordered));
            assert!(close(&[&[2, 3], &[2, 3]], 0, is_ordered));
        }
    }
}
