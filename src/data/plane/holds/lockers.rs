//! Estimates which commands and scripts lock the most stores, from a sample of the lock requests.

/// One request in this many is examined. A prime, so that no short cycle of commands hides a member.
const SAMPLE: u64 = 13;
/// The most names that a core counts.
const MAX_NAMES: usize = 32;
/// The most names in a report.
const REPORTED: usize = 8;

/// The number of stores locked, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lockers {
    requests: u64,
    stores: Vec<(Box<str>, u64)>,
}

impl Lockers {
    /// Counts a request, and returns whether to [`record`](Self::record) it.
    #[inline]
    pub fn samples(&mut self) -> bool {
        self.requests += 1;
        self.requests.is_multiple_of(SAMPLE)
    }

    /// Records a sampled request. In a full table, a new name replaces the rarest and inherits its count, so that it can stay.
    pub fn record(&mut self, name: &str, stores: u64) {
        let index = self.index_of(name).unwrap_or_else(|| {
            if self.stores.len() < MAX_NAMES {
                self.stores.push((name.into(), 0));
                return self.stores.len() - 1;
            }
            let rarest = (0..MAX_NAMES).min_by_key(|index| self.stores[*index].1).unwrap_or(0);
            self.stores[rarest].0 = name.into();
            rarest
        });
        self.stores[index].1 += stores * SAMPLE;
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.stores.iter().position(|(known, _)| **known == *name)
    }

    /// Adds the counts of another core.
    pub fn merge(&mut self, other: &Lockers) {
        for (name, stores) in &other.stores {
            match self.index_of(name) {
                Some(index) => self.stores[index].1 += stores,
                None => self.stores.push((name.clone(), *stores)),
            }
        }
        self.stores.sort_by_key(|(_, stores)| std::cmp::Reverse(*stores));
        self.stores.truncate(2 * MAX_NAMES);
    }

    /// Returns the names with the highest counts, highest first.
    pub fn top(&self) -> impl Iterator<Item = (&str, u64)> {
        let mut all = Vec::from_iter(self.stores.iter().map(|(name, stores)| (&**name, *stores)));
        all.sort_by_key(|(_, stores)| std::cmp::Reverse(*stores));
        all.into_iter().take(REPORTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_name_is_found_among_many_rare_ones() {
        let mut cores = [Lockers::default(), Lockers::default()];
        for number in 0..1000 {
            cores[0].record(&format!("script:{number}"), 4);
            if number >= 500 {
                cores[number % 2].record("rename", 2);
            }
        }
        assert_eq!(cores[0].stores.len(), MAX_NAMES);
        let [mut sum, other] = cores;
        sum.merge(&other);
        assert_eq!(sum.top().next().unwrap().0, "rename");
        assert_eq!(sum.top().count(), REPORTED);
    }
}
