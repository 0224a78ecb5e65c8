//! A segmented vector for collections of any size. Elements are stored in segments, and segments are grouped into branches.
//! Growing the vector moves at most a few kilobytes, and cloning it increments one reference count per branch.
//!
//! ```text
//! few   [segment segment ...]                                   at most `BRANCH` segments
//! many  [branch branch ...]    branch: [segment segment ...]    every branch but the last has `BRANCH` segments
//! ```
//!
//! Clones share all branches and segments. A write copies only the affected segment and its branch's list of segments, so a
//! snapshot can keep a point-in-time view of a large collection. Invariants: each segment but the last has capacity
//! `SEGMENT`; unused positions hold `T::default()`.

use coreslot_base::heap::{Defrag, Relocator, rounded_arc};
use std::sync::Arc;

/// Segments per branch. Modifying a shared branch updates this many reference counts.
const BRANCH: usize = 64;
/// While there are fewer segments than this, the last one grows in steps, because its unused part would be a large share.
const FEW: usize = 16;
/// The size of the two reference counts in a branch's `Arc`.
const REFCOUNT_BYTES: usize = 2 * size_of::<usize>();

/// A copy-on-write vector with `SEGMENT` elements per segment. Keep `SEGMENT` small if elements are expensive to clone, since a
/// write may copy three segments. A `SEGMENT` of one less than a power of two leaves room for the reference counts in the
/// allocator's size class.
#[derive(Clone, Debug)]
pub struct Segments<T, const SEGMENT: usize = 127> {
    segments: List<T>,
    len: usize,
}

/// The segment directory. Most collections have a single segment, and few need more than one branch.
#[derive(Clone, Debug)]
enum List<T> {
    /// One element, without an allocation. Clones do not share it.
    Inline(T),
    One(Arc<[T]>),
    Few(Vec<Arc<[T]>>),
    Many(Vec<Arc<Vec<Arc<[T]>>>>),
}

impl<T> Default for List<T> {
    fn default() -> Self {
        List::Few(Vec::new())
    }
}

impl<T> List<T> {
    fn len(&self) -> usize {
        match self {
            List::Inline(_) | List::One(_) => 1,
            List::Few(list) => list.len(),
            List::Many(branches) => branches.last().map_or(0, |last| (branches.len() - 1) * BRANCH + last.len()),
        }
    }

    /// Returns a segment, unless the only element is inline.
    #[inline]
    fn segment(&self, number: usize) -> Result<&Arc<[T]>, &T> {
        match self {
            List::Inline(element) => Err(element),
            List::One(only) => Ok(only),
            List::Few(list) => Ok(&list[number]),
            List::Many(branches) => Ok(&branches[number / BRANCH][number % BRANCH]),
        }
    }

    #[inline]
    fn get(&self, number: usize) -> &[T] {
        match self.segment(number) {
            Ok(segment) => segment,
            Err(element) => std::slice::from_ref(element),
        }
    }

    /// Returns a segment after copying it if a clone shares it.
    #[inline]
    fn get_mut(&mut self, number: usize) -> &mut [T]
    where
        T: Clone,
    {
        Arc::make_mut(match self {
            List::Inline(element) => return std::slice::from_mut(element),
            List::One(only) => only,
            List::Few(list) => &mut list[number],
            List::Many(branches) => &mut Arc::make_mut(&mut branches[number / BRANCH])[number % BRANCH],
        })
    }

    fn is_shared(&self, number: usize) -> bool {
        self.segment(number).is_ok_and(|segment| Arc::strong_count(segment) > 1)
    }

    fn push(&mut self, segment: Arc<[T]>) {
        match self {
            List::Inline(_) => unreachable!("a full segment precedes another"),
            List::Few(list) if list.is_empty() => *self = List::One(segment),
            List::One(only) => *self = List::Few(vec![only.clone(), segment]),
            List::Few(list) if list.len() < BRANCH => list.push(segment),
            List::Few(list) => *self = List::Many(vec![Arc::new(std::mem::take(list)), Arc::new(vec![segment])]),
            List::Many(branches) => match branches.last_mut().filter(|last| last.len() < BRANCH) {
                Some(last) => Arc::make_mut(last).push(segment),
                None => branches.push(Arc::new(vec![segment])),
            },
        }
    }

    fn pop(&mut self) {
        match self {
            List::Inline(_) | List::One(_) => *self = List::default(),
            List::Few(list) => pop_from(list),
            List::Many(branches) => match branches.last_mut().filter(|last| last.len() > 1) {
                Some(last) => pop_from(Arc::make_mut(last)),
                None => pop_from(branches),
            },
        }
        self.simplify();
    }

    /// Drops the last branch or segment if a clone shares it. Returns whether it did.
    fn pop_shared(&mut self) -> bool {
        if let List::Many(branches) = self
            && branches.last().is_some_and(|last| Arc::strong_count(last) > 1)
        {
            pop_from(branches);
            self.simplify();
            return true;
        }
        let shared = self.len().checked_sub(1).is_some_and(|last| self.is_shared(last));
        if shared {
            self.pop();
        }
        shared
    }

    /// Switches to a smaller representation if possible.
    fn simplify(&mut self) {
        match self {
            List::Many(branches) if branches.len() == 1 => {
                *self = List::Few(branches.pop().map(Arc::unwrap_or_clone).unwrap_or_default());
            }
            List::Few(list) if list.len() == 1 => *self = list.pop().map_or_else(List::default, List::One),
            _ => {}
        }
    }

    fn heap_bytes(&self) -> usize {
        let list = |list: &Vec<_>| list.capacity() * size_of::<Arc<[T]>>();
        match self {
            List::Inline(_) | List::One(_) => 0,
            List::Few(few) => list(few),
            List::Many(branches) => {
                let branch_overhead = REFCOUNT_BYTES + size_of::<Vec<Arc<[T]>>>();
                let full = branches.len().saturating_sub(1) * BRANCH * size_of::<Arc<[T]>>();
                let last = branches.last().map_or(0, |last| list(last));
                branches.capacity() * size_of::<usize>() + branches.len() * branch_overhead + full + last
            }
        }
    }
}

/// Drops the last element and releases excess capacity.
fn pop_from<T>(list: &mut Vec<T>) {
    list.pop();
    if list.capacity() > 4 * list.len() + 8 {
        list.shrink_to(2 * list.len());
    }
}

impl<T, const SEGMENT: usize> Default for Segments<T, SEGMENT> {
    fn default() -> Self {
        Segments { segments: List::default(), len: 0 }
    }
}

impl<T: Clone + Default, const SEGMENT: usize> Segments<T, SEGMENT> {
    /// Creates a vector of one element, without allocating.
    #[inline]
    pub fn of(element: T) -> Self {
        Segments { segments: List::Inline(element), len: 1 }
    }

    /// Returns the number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the heap usage in bytes, excluding allocations that the elements own.
    pub fn heap_bytes(&self) -> usize {
        match &self.segments {
            List::Inline(_) => 0,
            List::One(only) => rounded_arc(only.len() * size_of::<T>()),
            List::Few(list) if (1..FEW).contains(&list.len()) => {
                let last = rounded_arc(list[list.len() - 1].len() * size_of::<T>());
                self.segments.heap_bytes() + (list.len() - 1) * rounded_arc(SEGMENT * size_of::<T>()) + last
            }
            list => list.heap_bytes() + list.len() * rounded_arc(SEGMENT * size_of::<T>()),
        }
    }

    /// Returns whether a write to the element at `index` would copy its segment.
    pub fn is_shared(&self, index: usize) -> bool {
        self.segments.is_shared(index / SEGMENT)
            || matches!(&self.segments, List::Many(branches) if Arc::strong_count(&branches[index / SEGMENT / BRANCH]) > 1)
    }

    /// Appends an element.
    pub fn push(&mut self, element: T) {
        if self.len == self.capacity() {
            let (full, rest) = (self.len / SEGMENT, self.len % SEGMENT);
            // With its reference counts, a segment of a power of two less one fills a size class.
            let step = (SEGMENT / 4 + 1).max(8);
            match (full, rest) {
                (0, 0) => self.segments = List::Inline(T::default()),
                (0, _) => self.resize_last_segment(SEGMENT.min(2 * rest + 1)),
                (_, 0) => self.segments.push(new_segment(
                    if full + 1 < FEW { SEGMENT.min(step - 1) } else { SEGMENT },
                    std::iter::empty(),
                )),
                _ => self.resize_last_segment(SEGMENT.min(rest + step)),
            }
        }
        self.len += 1;
        let last = self.len - 1;
        self[last] = element;
    }

    /// Removes and returns the last element.
    pub fn pop(&mut self) -> Option<T> {
        let last = self.len.checked_sub(1)?;
        let element = std::mem::take(&mut self[last]);
        self.len = last;
        if last.is_multiple_of(SEGMENT) {
            self.segments.pop();
        } else if self.segments.len() == 1 && last * 4 <= self.capacity() {
            self.resize_last_segment(last * 2);
        }
        Some(element)
    }

    /// Removes the element at `index` and moves the last element into its position.
    pub fn swap_remove(&mut self, index: usize) -> Option<T> {
        let last = self.pop()?;
        if index == self.len { Some(last) } else { Some(std::mem::replace(&mut self[index], last)) }
    }

    /// Drops the last branch or segment if a clone shares it. This frees no elements, because the clone still owns them. Returns
    /// whether anything was dropped.
    pub fn pop_shared(&mut self) -> bool {
        let shared = self.segments.pop_shared();
        if shared {
            self.len = self.segments.len() * SEGMENT;
        }
        shared
    }

    /// Iterates over the elements in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        (0..self.segments.len()).flat_map(|number| self.segments.get(number).iter()).take(self.len)
    }

    fn capacity(&self) -> usize {
        match &self.segments {
            List::Inline(_) => 1,
            List::One(only) => only.len(),
            List::Few(list) => list.last().map_or(0, |last| (list.len() - 1) * SEGMENT + last.len()),
            many @ List::Many(_) => many.len() * SEGMENT,
        }
    }

    fn resize_last_segment(&mut self, count: usize) {
        let last = self.segments.len() - 1;
        let segment = new_segment(count, self.segments.get_mut(last).iter_mut().map(std::mem::take));
        match &mut self.segments {
            List::Few(list) => list[last] = segment,
            List::Inline(_) | List::One(_) => self.segments = List::One(segment),
            List::Many(_) => unreachable!("the last of many segments has its full capacity"),
        }
    }
}

impl<T: Default, const SEGMENT: usize> FromIterator<T> for Segments<T, SEGMENT> {
    /// Allocates each segment once.
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let (mut elements, mut all) = (elements.into_iter(), Self::default());
        let mut segment = Vec::with_capacity(SEGMENT);
        loop {
            segment.extend(elements.by_ref().take(SEGMENT));
            let count = segment.len();
            if count > 0 {
                if all.segments.len() + 1 >= FEW {
                    segment.resize_with(SEGMENT, T::default);
                }
                all.segments.push(segment.drain(..).collect());
                all.len += count;
            }
            if count < SEGMENT {
                return all;
            }
        }
    }
}

/// Creates a segment of capacity `count` from `elements`, padded with defaults.
fn new_segment<T: Default>(count: usize, mut elements: impl Iterator<Item = T>) -> Arc<[T]> {
    (0..count).map(|_| elements.next().unwrap_or_default()).collect()
}

impl<T, const SEGMENT: usize> std::ops::Index<usize> for Segments<T, SEGMENT> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        &self.segments.get(index / SEGMENT)[index % SEGMENT]
    }
}

impl<T: Clone, const SEGMENT: usize> std::ops::IndexMut<usize> for Segments<T, SEGMENT> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut self.segments.get_mut(index / SEGMENT)[index % SEGMENT]
    }
}

impl<T: Default + Defrag, const SEGMENT: usize> Defrag for Segments<T, SEGMENT> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let (list, index) = match &mut self.segments {
            List::Inline(element) => {
                element.defrag(0, relocator);
                return false;
            }
            List::One(only) => (std::slice::from_mut(only), part),
            List::Few(list) => {
                relocator.vec(list);
                (&mut list[..], part)
            }
            List::Many(branches) => match branches.get_mut(part / BRANCH).and_then(|branch| relocator.arc(branch)) {
                Some(list) => {
                    relocator.vec(list);
                    (&mut list[..], part % BRANCH)
                }
                None => (&mut [][..], 0),
            },
        };
        for element in list.get_mut(index).and_then(|segment| relocator.arc_slice(segment)).unwrap_or_default() {
            element.defrag(0, relocator);
        }
        part + 1 < self.segments.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_collected_vector_can_grow_and_shrink() {
        for length in [0, 1, 6, 7, 8, 7 * FEW - 8, 7 * FEW - 3, 7 * BRANCH + 1] {
            let mut segments = Segments::<usize, 7>::from_iter(0..length);
            for number in length..1000 {
                segments.push(number);
            }
            assert!(segments.iter().copied().eq(0..1000));
            assert!(std::iter::from_fn(|| segments.pop()).eq((0..1000).rev()));
        }
    }

    #[test]
    fn behaves_like_vec() {
        let mut segments: Segments<_> = Segments::default();
        for number in 0..20_000 {
            segments.push(number);
            assert_eq!((segments.len(), segments[number / 2]), (number + 1, number / 2));
        }
        assert_eq!(segments.swap_remove(3), Some(3));
        assert_eq!((segments[3], segments.len()), (19_999, 19_999));
        assert_eq!(segments.swap_remove(19_998), Some(19_998));
        assert!(segments.iter().skip(4).copied().eq(4..19_998));
        for left in (0..19_998).rev() {
            assert_eq!(segments.pop(), Some(if left == 3 { 19_999 } else { left }));
            assert_eq!(segments.len(), left);
        }
        assert!(segments.pop().is_none() && segments.heap_bytes() < 400);
    }

    proptest! {
        #[test]
        fn clone_is_unaffected_by_writes(
            before in 0..1200_u32, changes in prop::collection::vec((0..3_u8, 0..1200_usize), 1..50)
        ) {
            // Use small segments, so that a branch holds only 256 elements.
            let mut segments: Segments<_, 4> = Segments::default();
            (0..before).for_each(|number| segments.push(number));
            let copy = segments.clone();
            let mut model: Vec<u32> = (0..before).collect();
            for (kind, at) in changes {
                match kind {
                    0 => {
                        segments.push(9999);
                        model.push(9999);
                    }
                    1 => prop_assert_eq!(segments.pop(), model.pop()),
                    _ if at < model.len() => {
                        prop_assert_eq!(segments.swap_remove(at), Some(model.swap_remove(at)));
                    }
                    _ => {}
                }
                prop_assert!(segments.iter().eq(&model));
            }
            prop_assert!(copy.iter().copied().eq(0..before) && copy.len() == before as usize);
        }
    }
}
