//! One borrow for many clients: each borrow wakes other cores several times, whatever is done with the stores.
//!
//! While a borrow waits for its first stores, commands and transactions of other clients that want no others join it. They can
//! until its last store is asked for: that one shows the moment at which it is lent (`catch_up.rs`), and what the client of a
//! later command knows could be missing there. So while one borrow is under way, the next one gathers all that come.

use super::{Borrows, Purpose};
use crate::base::ids::{ClientRef, ClientSlot, CoreId};
use crate::data::plane::Plane;
use crate::data::plane::client::transaction::Queue;
use crate::data::plane::request::{Flow, Run};
use crate::data::plane::scripts::job::Borrowed;
use bumpalo::Bump;

/// How many clients one borrow is for at most: all are served in one turn.
const MOST: usize = 64;

/// What a client wants stores for.
pub(super) struct Wish {
    pub client: ClientRef,
    /// A command that is no script; none: its transaction, which has none.
    pub command: Option<Vec<Vec<u8>>>,
}

impl Borrows {
    /// The wishes of the last borrow, if one more for these `cores` can join them.
    fn open_to(&mut self, cores: &[CoreId]) -> Option<&mut Vec<Wish>> {
        let borrow = self.pending.get_mut(&self.open)?;
        let has_all = cores.iter().all(|core| borrow.cores.contains(core));
        match &mut borrow.purpose {
            Purpose::Clients(wishes) if borrow.is_open && has_all && wishes.len() < MOST => Some(wishes),
            _ => None,
        }
    }
}

impl Plane {
    /// Grants a wish when the stores of `cores` are here, of which at least one is another core's.
    pub(super) fn borrow_jointly(&mut self, cores: Vec<CoreId>, wish: Wish, bump: &Bump) -> Flow {
        if let Some(wishes) = self.cross_core.borrows.open_to(&cores) {
            wishes.push(wish);
            return Flow::Wait;
        }
        let number = self.begin_borrow(None, cores, Purpose::Clients(vec![wish]));
        self.cross_core.borrows.open = number;
        self.collect(number, bump)
    }

    /// Executes the client's transaction when the stores of `cores` (ascending) are here, jointly if nothing can interrupt it.
    pub(crate) fn borrow_for_exec(&mut self, at: ClientSlot, cores: Vec<CoreId>, bump: &Bump) -> Flow {
        let is_keyed = |queue: &Queue| queue.iter().all(|(command, _)| matches!(command.run, Run::Keyed(_)));
        let own = self.core();
        let client = &self.clients[at];
        let is_plain = cores.iter().any(|core| *core != own)
            && client.session.multi.as_ref().is_some_and(|transaction| is_keyed(&transaction.commands));
        match is_plain {
            true => self.borrow_jointly(cores, Wish { client: client.reference, command: None }, bump),
            false => self.borrow_for_transaction(at, cores, bump),
        }
    }

    /// Does what clients want these stores for, gives the stores back, and lets the clients go on.
    pub(super) fn serve_clients(&mut self, wishes: Vec<Wish>, cores: &[CoreId], bump: &Bump) {
        let mut served = Vec::with_capacity(wishes.len());
        self.cross_core.borrows.is_serving = true;
        for Wish { client, command } in wishes {
            if self.clients.get(client).is_none() {
                continue;
            }
            if self.holds_ready(cores) {
                self.serve_held(cores, bump);
            }
            self.begin_moment();
            let flow = match command {
                Some(args) => {
                    let borrowed = Borrowed { cores: cores.to_vec(), since: None };
                    self.execute_with_stores(client.index, &args, borrowed, bump)
                }
                None => self.begin_transaction(client.index, cores, false, bump),
            };
            served.push((client, flow));
        }
        self.cross_core.borrows.is_serving = false;
        self.give_back(cores);
        self.make_changes();
        self.serve_ready(bump);
        served.into_iter().for_each(|(client, flow)| self.release_borrower(client, flow, bump));
    }
}
