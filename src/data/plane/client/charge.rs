//! Memory that counts toward a client, although another core may hold it, and it may outlive the connection.

use coreslot_mesh::shared_stats::Counts;

/// The sum of a client's charges. Most clients never have one.
#[derive(Default)]
pub struct Account(Option<Counts>);

/// Some bytes of an account, until it is dropped.
#[derive(Default)]
pub(crate) struct Charge(Option<(Counts, usize)>);

impl Account {
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |total| total.get(0) as usize)
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Charge {
        let total = self.0.get_or_insert_with(|| Counts::new(1));
        total.add(0, bytes as i64);
        Charge(Some((total.clone(), bytes)))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some((total, bytes)) = &self.0 {
            total.add(0, -(*bytes as i64));
        }
    }
}
