//! A stream's consumer groups by name. Every write to the stream needs the total memory usage of the groups, so that total is
//! maintained incrementally.

use super::Group;
use coreslot_base::heap::{Defrag, Relocator, rounded};
use std::collections::BTreeMap;
use std::ops::Deref;

/// Defragmentation must relocate all of a stream's groups in one step, so it skips them if their total size exceeds this.
const MAX_RELOCATED: usize = 256 * 1024;
/// The overhead of the `BTreeMap` in bytes. Its first node has space for 11 groups, so up to 10 positions are unused.
const MAP_BYTES: usize = rounded(10 * size_of::<(Vec<u8>, Group)>());

/// A stream's consumer groups. For reading, this type dereferences to a map from name to group.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    by_name: BTreeMap<Vec<u8>, Group>,
    /// The name of the group that was last borrowed mutably, which may no longer exist. Its size may have changed since, so it is
    /// measured on demand.
    edited: Vec<u8>,
    /// The total size in bytes of all groups except `edited`.
    other_bytes: usize,
}

impl Groups {
    /// Returns the approximate heap usage in bytes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        if self.by_name.is_empty() { 0 } else { MAP_BYTES + self.other_bytes + self.bytes_of(&self.edited) }
    }

    /// Returns a mutable reference to a group.
    pub fn get_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        if name != self.edited {
            self.by_name.get(name)?;
            self.edit(name);
        }
        self.by_name.get_mut(name)
    }

    /// Adds or replaces a group.
    pub fn insert(&mut self, name: Vec<u8>, group: Group) {
        self.edit(&name).insert(name, group);
    }

    /// Removes a group.
    pub fn remove(&mut self, name: &[u8]) -> Option<Group> {
        self.get_mut(name)?;
        self.by_name.remove(name)
    }

    /// Calls `change` on every group, and updates the total size.
    pub fn for_each_mut(&mut self, mut change: impl FnMut(&[u8], &mut Group)) {
        for (name, group) in &mut self.by_name {
            let before = group.heap_bytes();
            change(name, group);
            if *name != self.edited {
                self.other_bytes = self.other_bytes + group.heap_bytes() - before;
            }
        }
    }

    fn edit(&mut self, name: &[u8]) -> &mut BTreeMap<Vec<u8>, Group> {
        if name != self.edited {
            self.other_bytes = self.other_bytes + self.bytes_of(&self.edited) - self.bytes_of(name);
            name.clone_into(&mut self.edited);
        }
        &mut self.by_name
    }

    #[inline(never)]
    fn bytes_of(&self, name: &[u8]) -> usize {
        self.by_name.get(name).map_or(0, |group| name.len() + group.heap_bytes())
    }
}

impl Deref for Groups {
    type Target = BTreeMap<Vec<u8>, Group>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl PartialEq for Groups {
    fn eq(&self, other: &Groups) -> bool {
        self.by_name == other.by_name
    }
}

impl Defrag for Groups {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        if part == 0 && self.heap_bytes() <= MAX_RELOCATED {
            relocator.map(&mut self.by_name);
            relocator.vec(&mut self.edited);
            self.by_name.values_mut().for_each(|group| group.defrag(relocator));
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::stream::Id;

    proptest::proptest! {
        #[test]
        fn heap_bytes_equals_sum_of_group_sizes(steps: Vec<(u8, u8)>) {
            let mut groups = Groups::default();
            for (step, number) in steps {
                let name = vec![b'g'; usize::from(number % 4)];
                match step % 4 {
                    0 => groups.insert(name, Group::new(Id::ZERO, None)),
                    1 => _ = groups.remove(&name),
                    2 => _ = groups.get_mut(&name).map(|group| group.consumer_named(&[number], 0)),
                    _ => groups.for_each_mut(|_, group| _ = group.consumer_named(&[number], 0)),
                }
                assert_eq!(groups.heap_bytes().saturating_sub(MAP_BYTES), groups.keys().map(|name| groups.bytes_of(name)).sum::<usize>());
            }
        }
    }
}
