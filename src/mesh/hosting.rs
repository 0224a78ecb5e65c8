//! What a node needs to run the turns of sleeping nodes: their [loans](crate::loan), and wake-ups that others have passed on.
//!
//! **Invariant:** whoever has cleared a node's sleep flag wakes it, runs its turn, or passes that duty to a thread that it wakes.

use crate::Endpoint;
use crate::inbox::Parcel;
use crate::loan::Loan;

#[doc(hidden)]
impl<T: Send> Endpoint<T> {
    /// Returns the place in which this node lends its state.
    pub fn own_loan(&self) -> &Loan {
        &self.mailbox.loan
    }

    /// Returns the place in which `peer` lends its state.
    #[inline]
    pub fn loan_of(&self, peer: usize) -> &Loan {
        &self.peers[peer].mailbox.loan
    }

    /// Returns the message that [`advance`](Endpoint::advance) would reach.
    #[inline]
    pub fn peek(&self) -> Option<&T> {
        self.ready.last().filter(|letter| letter.content.stamp <= self.horizon)?.content.message.as_ref()
    }

    /// Like [`flush`](Endpoint::flush), but wakes only one thread for all the recipients that have lent their state. It finds them in
    /// [`take_duties`](Endpoint::take_duties). That is `preferred`, whose caches are warm, unless it is busy.
    pub fn flush_to_host(&mut self, preferred: usize, mut wake: impl FnMut(usize)) {
        let mut sleepers = Vec::new();
        self.flush(|peer| sleepers.push(peer));
        for peer in sleepers.extract_if(.., |peer| !self.loan_of(*peer).is_offered()) {
            wake(peer);
        }
        let Some(&first) = sleepers.first() else { return };
        let host = if self.loan_of(preferred).is_offered() { preferred } else { first };
        sleepers.retain(|peer| *peer != host);
        if !sleepers.is_empty() {
            self.peers[host].mailbox.duties().push(Parcel::new(sleepers));
        }
        wake(host);
    }

    /// Returns whether [`take_duties`](Endpoint::take_duties) would find any.
    #[inline]
    pub fn has_duties(&self) -> bool {
        !self.mailbox.duties().is_empty()
    }

    /// Returns the sleeping nodes that this node's own thread must run or wake. It must ask after every wake-up.
    #[inline]
    pub fn take_duties(&self) -> impl Iterator<Item = usize> + use<T> {
        self.mailbox.duties().take_all().flat_map(|parcel| parcel.content)
    }
}

#[cfg(test)]
mod tests {
    use crate::Mesh;
    use crate::sync::model;

    #[test]
    fn one_lender_is_woken_for_all() {
        model(|| {
            let mut nodes = Mesh::new(4, || 0).begin::<u8>(4);
            for peer in [3, 2, 1] {
                assert!(nodes[peer].prepare_park());
                nodes[0].push(peer, 7).unwrap();
            }
            for peer in [1, 3] {
                nodes[peer].own_loan().lend(Box::new(()));
            }
            let mut woken = Vec::new();
            nodes[0].flush_to_host(1, |peer| woken.push(peer));
            assert_eq!(woken, [2, 1]);
            assert_eq!(Vec::from_iter(nodes[1].take_duties()), [3]);
            assert!(!nodes.iter().any(|node| node.has_duties()));
            nodes[3].look();
            assert_eq!(nodes[3].peek(), Some(&7));
            assert_eq!(nodes[3].take(), Some((0, 7)));
        });
    }
}
