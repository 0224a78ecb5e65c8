//! Lets a sleeping node leave its state in its mailbox, so that a sender can run the node's turn instead of waking its thread.
//!
//! ```text
//!   lender                                   borrower
//!   lend, sleep                              borrow, unless the state is wanted
//!   reclaim; if the state is away:           give it back
//!     wanted = true, fence, look again       fence; if it is wanted, wake the lender
//!     sleep, and reclaim again
//! ```
//!
//! **Invariant:** the state has one holder, because it moves like any message, and a lender that waits for it is woken. The fences
//! work as in [`parker`](crate::parker). The loom test checks both.

use crate::inbox::{Inbox, Parcel};
use crate::sync::{Arc, AtomicBool, Ordering, fence};
use std::any::Any;
use std::panic::RefUnwindSafe;

/// The state of a node.
pub type State = Box<dyn Any + Send>;

/// The place of one node's state while it is lent. Clones share it.
#[derive(Clone, Default)]
pub struct Loan(Arc<Slot>);

#[derive(Default)]
#[repr(align(128))]
struct Slot {
    state: Inbox<State>,
    is_wanted: AtomicBool,
}

// A state is only ever moved in or out whole, so a panic cannot leave the slot half changed.
impl RefUnwindSafe for Slot {}

impl Loan {
    /// Offers the lender's state to other threads.
    #[inline]
    pub fn lend(&self, state: State) {
        self.0.state.push(Parcel::new(state));
    }

    /// Returns the state to its lender. After `None`, the borrower wakes the lender, which must then ask again.
    #[inline]
    pub fn reclaim(&self) -> Option<State> {
        let state = self.take().or_else(|| {
            self.0.is_wanted.store(true, Ordering::Relaxed);
            // Pairs with the fence in `give_back`.
            fence(Ordering::SeqCst);
            self.take()
        })?;
        self.0.is_wanted.store(false, Ordering::Relaxed);
        Some(state)
    }

    /// Returns whether the state was recently on offer. This is only a hint.
    #[inline]
    pub(crate) fn is_offered(&self) -> bool {
        !self.0.state.is_empty()
    }

    /// Takes the state, if it is on offer. Refuses while the lender waits, so that borrowers cannot starve it.
    #[inline]
    pub fn borrow(&self) -> Option<State> {
        if self.0.is_wanted.load(Ordering::Relaxed) { None } else { self.take() }
    }

    /// Ends a borrow. Returns whether the caller must wake the lender.
    #[inline]
    #[must_use]
    pub fn give_back(&self, state: State) -> bool {
        self.lend(state);
        // Pairs with the fence in `reclaim`.
        fence(Ordering::SeqCst);
        self.0.is_wanted.load(Ordering::Relaxed)
    }

    #[inline]
    fn take(&self) -> Option<State> {
        self.0.state.take_all().next().map(|parcel| parcel.content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{model, thread};

    #[test]
    fn the_state_has_one_holder_and_its_lender_is_woken() {
        model(|| {
            let loan = Loan::default();
            loan.lend(Box::new(0_usize));
            let borrowers = [loan.clone(), loan.clone()].map(|loan| {
                thread::spawn(move || {
                    let mut state = loan.borrow()?;
                    *state.downcast_mut::<usize>().unwrap() += 1;
                    Some(loan.give_back(state))
                })
            });
            let reclaimed = loan.reclaim();
            let wakeups = Vec::from_iter(borrowers.into_iter().filter_map(|borrower| borrower.join().unwrap()));
            assert!(reclaimed.is_some() || wakeups.contains(&true));
            let state = reclaimed.or_else(|| loan.reclaim()).unwrap();
            assert_eq!(state.downcast_ref(), Some(&wakeups.len()));
            assert!(loan.borrow().is_none());
        });
    }

    #[test]
    fn a_waiting_lender_goes_before_the_next_borrower() {
        model(|| {
            let loan = Loan::default();
            loan.lend(Box::new(()));
            let state = loan.borrow().unwrap();
            assert!(loan.reclaim().is_none());
            assert!(loan.give_back(state));
            assert!(loan.borrow().is_none());
            loan.lend(loan.reclaim().unwrap());
            assert!(!loan.give_back(loan.borrow().unwrap()));
        });
    }
}
