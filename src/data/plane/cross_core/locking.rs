//! Borrowing: a command whose keys lie on several cores (only a standalone node has such) is executed
//! where it arrived, on stores that their cores lend for its duration.
//!
//! A store is a value that moves: while it is away nobody else can touch it, so the command is atomic
//! without any lock. Stores are asked for in the order of their cores, this core's own in its place, so
//! two borrowers never wait for each other. A core whose store is away stalls what needs it. A running script may ask
//! out of this order, and goes before all others then: see [`late_lock`](crate::data::plane::scripts::late_lock).
//!
//! One borrow does for many clients that want the same stores: see `locking/joint.rs`.
//!
//! The command sees all of them as they were at one moment, though they are lent one after the other: see `locking/catch_up.rs`.

mod catch_up;
mod grant;
mod joint;

use crate::base::ids::{BorrowId, ClientRef, ClientSlot, CoreId, Db, QueryId};
use crate::contract::log::LogEnd;
use crate::data::plane::Plane;
use crate::data::plane::cross_core::blocking::StalledKey;
use crate::data::plane::message::hop::HopBatch;
use crate::data::plane::message::script::LateBorrow;
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::data::plane::request::{Flow, Request, Run, StallReason, Work};
use crate::data::plane::scripts::job::{Borrowed, Caller};
use crate::data::store::Store;
use crate::mesh::Cut;
use crate::resp::Error;
use bumpalo::Bump;
use hashbrown::HashMap;
use joint::Wish;
use std::collections::VecDeque;

/// What the stores are wanted for.
enum Purpose {
    /// What clients of this core want them for.
    Clients(Vec<Wish>),
    /// This command of a client, a script.
    Command(ClientRef, Vec<Vec<u8>>),
    /// A client's transaction.
    Transaction(ClientRef),
    /// A part of a client's command.
    Work(ClientRef, Work),
    /// Those who wait for this key.
    StalledKey(StalledKey),
    /// A client's MIGRATE, and its number.
    Migration(ClientRef, u64),
    /// An order of the bus core, and its number.
    GlobalOp(QueryId, Box<GlobalOp>),
    /// The script that this core runs.
    LateBorrow,
    /// The script of another core's client, which came alone in a batch and begins anew.
    Script(ThreadId, Box<HopBatch>),
    /// What is left of a batch of another core: its next command wakes one that needs several stores.
    Batch(ThreadId, Box<HopBatch>),
}

impl Purpose {
    /// The client that waits for this, and for nothing else.
    fn client(&self) -> Option<ClientRef> {
        match self {
            Purpose::Command(client, _) | Purpose::Transaction(client) | Purpose::Work(client, _) => Some(*client),
            Purpose::Migration(client, _) => Some(*client),
            Purpose::StalledKey(_) | Purpose::GlobalOp(..) | Purpose::LateBorrow => None,
            Purpose::Clients(_) | Purpose::Script(..) | Purpose::Batch(..) => None,
        }
    }
}

struct PendingBorrow {
    /// Its first number: it has another each time that it begins anew.
    since: BorrowId,
    /// The cores whose stores are wanted, ascending.
    cores: Vec<CoreId>,
    /// How many of them are here.
    here: usize,
    /// What the store that came last had seen.
    cut: Option<Cut>,
    /// How many of the others are home again to catch up with that.
    behind: usize,
    purpose: Purpose,
    /// Whether more clients may join it.
    is_open: bool,
}

impl PendingBorrow {
    /// Returns what the stores that came earlier have to catch up with. A script that runs already can't wait for that, nor can
    /// what others have stalled for: two of those would wait for each other.
    fn to_catch_up(&self) -> Option<Cut> {
        self.cut
            .clone()
            .filter(|_| self.cores.len() > 1 && !matches!(self.purpose, Purpose::LateBorrow | Purpose::Batch(..)))
    }
}

/// Borrowings under way, and those who wait for this core's store.
#[derive(Default)]
pub struct Borrows {
    pending: HashMap<BorrowId, PendingBorrow>,
    last: BorrowId,
    waiting: VecDeque<(ThreadId, BorrowId)>,
    /// Those of them that are scripts which run already.
    pub(crate) late: VecDeque<LateBorrow>,
    /// Whether one of them is for the rest of a batch: later batches wait, for they may be of the same clients.
    batch_waits: bool,
    /// The core that has this core's store, and its borrow; none: it is here for no borrow's sake.
    pub(crate) holder: Option<(ThreadId, BorrowId)>,
    /// The last one that clients may join.
    open: BorrowId,
    /// Whether one is executed that several clients have joined.
    pub(crate) is_serving: bool,
}

impl Borrows {
    /// The number of the last that has begun.
    pub(crate) fn last(&self) -> BorrowId {
        self.last
    }

    /// Numbers a borrow that begins now, or a script that has borrowed nothing.
    pub(crate) fn next_id(&mut self) -> BorrowId {
        self.last.0 += 1;
        self.last
    }

    /// Puts a borrower into the queue for this core's store.
    pub(crate) fn wait(&mut self, from: ThreadId, number: BorrowId) {
        self.waiting.push_back((from, number));
    }

    /// Returns whether all that are under way have begun after number `last`.
    pub(crate) fn all_after(&self, last: BorrowId) -> bool {
        self.pending.values().all(|borrow| borrow.since > last)
    }

    /// Returns whether a command or transaction of this client waits for stores.
    pub(crate) fn wants_stores_for(&self, client: ClientRef) -> bool {
        let is_of = |purpose: &Purpose| match purpose {
            Purpose::Clients(wishes) => wishes.iter().any(|wish| wish.client == client),
            purpose => purpose.client() == Some(client),
        };
        self.pending.values().any(|borrow| is_of(&borrow.purpose))
    }

    /// Returns whether nothing is borrowed or wanted.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.waiting.is_empty() && self.late.is_empty()
    }
}

impl Plane {
    /// Executes a command when the stores of `cores` (ascending) are here, all earlier ones of its client being done.
    pub(crate) fn span(&mut self, at: ClientSlot, request: &Request<'_>, cores: Vec<CoreId>) -> Flow {
        if !self.clients[at].queue.is_empty() {
            return Flow::Retry(StallReason::Drain);
        }
        let (client, args) = (self.clients[at].reference, request.args.iter().map(|arg| arg.to_vec()).collect());
        match request.command.is_some_and(|command| matches!(command.run, Run::Script)) {
            true => self.borrow(cores, Purpose::Command(client, args), request.bump),
            false => self.borrow_jointly(cores, Wish { client, command: Some(args) }, request.bump),
        }
    }

    /// Executes the client's transaction when the stores of `cores` (ascending) are here.
    pub(crate) fn borrow_for_transaction(&mut self, at: ClientSlot, cores: Vec<CoreId>, bump: &Bump) -> Flow {
        self.borrow(cores, Purpose::Transaction(self.clients[at].reference), bump)
    }

    /// Does `work`, which writes the client's reply, when all stores are here: at one point in time for the whole node.
    pub(crate) fn with_all_stores(&mut self, at: ClientSlot, bump: &Bump, work: Work) -> Flow {
        if self.transacting(at) {
            work(self, at);
            return Flow::Done;
        }
        self.borrow(self.all_cores(), Purpose::Work(self.clients[at].reference, work), bump)
    }

    /// Carries out an order of the bus core when all stores are here.
    pub(crate) fn ordered(&mut self, number: QueryId, order: Box<GlobalOp>, bump: &Bump) {
        self.borrow(self.all_cores(), Purpose::GlobalOp(number, order), bump);
    }

    pub(crate) fn all_cores(&self) -> Vec<CoreId> {
        (0..self.options.cores as u8).map(CoreId).collect()
    }

    /// Serves those who wait for a stalled key when all stores are here: who is served may wake others in turn.
    pub(crate) fn borrow_for_stalled_key(&mut self, stalled_key: StalledKey, bump: &Bump) {
        self.borrow(self.all_cores(), Purpose::StalledKey(stalled_key), bump);
    }

    /// Executes the rest of a batch when all stores are here.
    pub(crate) fn borrow_for_batch(&mut self, from: ThreadId, batch: Box<HopBatch>, bump: &Bump) {
        self.cross_core.borrows.batch_waits = true;
        self.borrow(self.all_cores(), Purpose::Batch(from, batch), bump);
    }

    /// Goes on with a client's MIGRATE when the stores of `cores` (ascending) are here.
    pub(crate) fn borrow_for_migration(
        &mut self,
        client: ClientRef,
        number: u64,
        cores: Vec<CoreId>,
        bump: &Bump,
    ) -> Flow {
        self.borrow(cores, Purpose::Migration(client, number), bump)
    }

    /// Goes on with the running script when the stores of `cores`, none of them this core's, are here. Returns the
    /// number under which they are asked for.
    pub(crate) fn borrow_for_running_script(&mut self, cores: Vec<CoreId>, bump: &Bump) -> BorrowId {
        self.borrow(cores, Purpose::LateBorrow, bump);
        self.cross_core.borrows.last
    }

    /// Runs a script again, with all stores from the start. It counts as begun `since` it was first.
    pub(crate) fn borrow_for_script(&mut self, caller: Caller, since: BorrowId, args: Vec<Vec<u8>>, bump: &Bump) {
        let purpose = match caller {
            Caller::Client(client) => Purpose::Command(client, args),
            Caller::Batch(from, batch) => Purpose::Script(from, batch),
            Caller::Primary => return,
        };
        self.borrow_since(Some(since), self.all_cores(), purpose, bump);
    }

    fn borrow(&mut self, cores: Vec<CoreId>, purpose: Purpose, bump: &Bump) -> Flow {
        self.borrow_since(None, cores, purpose, bump)
    }

    fn borrow_since(&mut self, since: Option<BorrowId>, cores: Vec<CoreId>, purpose: Purpose, bump: &Bump) -> Flow {
        let number = self.begin_borrow(since, cores, purpose);
        self.collect(number, bump)
    }

    fn begin_borrow(&mut self, since: Option<BorrowId>, cores: Vec<CoreId>, purpose: Purpose) -> BorrowId {
        let number = self.cross_core.borrows.next_id();
        let (since, here, cut, behind) = (since.unwrap_or(number), 0, None, 0);
        let is_open = matches!(purpose, Purpose::Clients(_));
        let borrow = PendingBorrow { since, cores, here, cut, behind, purpose, is_open };
        self.cross_core.borrows.pending.insert(number, borrow);
        number
    }

    /// Gives back what the borrow of this number has got so far, if it is still waiting, and lets it ask again: a script
    /// goes before it.
    pub(crate) fn begin_anew(&mut self, number: BorrowId, bump: &Bump) {
        let Some(mut borrow) = self.cross_core.borrows.pending.remove(&number) else { return };
        // This core's own may be somebody else's by now.
        let (own, holder) = (self.core(), self.cross_core.borrows.holder);
        let has = |core: &CoreId| *core != own || holder == Some((own.into(), number));
        let here: Vec<CoreId> = borrow.cores[..borrow.here].iter().copied().filter(has).collect();
        self.send_home(&here);
        (borrow.here, borrow.cut, borrow.behind) = (0, None, 0);
        let number = self.cross_core.borrows.next_id();
        self.cross_core.borrows.pending.insert(number, borrow);
        self.collect_and_go_on(number, bump);
    }

    /// Gives back what the late borrow of this number has got so far, and forgets it.
    pub(crate) fn give_up(&mut self, number: BorrowId) {
        if let Some(borrow) = self.cross_core.borrows.pending.remove(&number) {
            self.send_home(&borrow.cores[..borrow.here]);
        }
    }

    /// Returns whether the borrow of this number waits for stores, and is no script's.
    pub(crate) fn may_begin_anew(&self, number: BorrowId) -> bool {
        self.cross_core
            .borrows
            .pending
            .get(&number)
            .is_some_and(|borrow| !matches!(borrow.purpose, Purpose::LateBorrow))
    }

    /// Asks for the next store that is missing; executes when none is.
    fn collect(&mut self, number: BorrowId, bump: &Bump) -> Flow {
        while let Some(borrow) = self.cross_core.borrows.pending.get_mut(&number) {
            let Some(core) = borrow.cores.get(borrow.here).copied() else {
                if self.needs_more(number) {
                    return self.begin_anew_with_all(number, bump);
                }
                return self.bring_up_to_date(number, bump);
            };
            borrow.is_open &= borrow.here + 1 < borrow.cores.len() || core == self.options.core;
            if core != self.options.core {
                let late = self.scripts.job.as_ref().filter(|_| matches!(borrow.purpose, Purpose::LateBorrow));
                let wanted = late
                    .map_or(Message::Borrow(number), |job| Message::LateBorrow { number, priority: job.priority() });
                self.send(core.into(), wanted);
                return Flow::Wait;
            }
            let comes_last = borrow.here > 0 && borrow.here + 1 == borrow.cores.len();
            if !self.is_between_batches() || comes_last || !self.cross_core.borrows.waiting.is_empty() {
                self.cross_core.borrows.wait(self.core().into(), number);
                return Flow::Wait;
            }
            self.reserve(number, None);
        }
        Flow::Done
    }

    /// Reserves this core's store for a borrow of its own.
    fn reserve(&mut self, number: BorrowId, cut: Option<Cut>) {
        if let Some(borrow) = self.cross_core.borrows.pending.get_mut(&number) {
            (borrow.here, borrow.cut) = (borrow.here + 1, cut);
            borrow.is_open &= borrow.here < borrow.cores.len();
            self.cross_core.locked = true;
            self.cross_core.borrows.holder = Some((self.core().into(), number));
            self.refresh();
        }
    }

    /// Returns whether what has got its stores needs all others, too, for those whom it wakes.
    fn needs_more(&mut self, number: BorrowId) -> bool {
        let Some(PendingBorrow { cores, purpose, .. }) = self.cross_core.borrows.pending.get(&number) else {
            return false;
        };
        let waited_for =
            cores.iter().any(|core| self.stores.at(*core).is_some_and(|store| store.has_multi_core_waiters()));
        if !waited_for || cores.len() == self.options.cores {
            return false;
        }
        self.commands_of(purpose).into_iter().any(|(db, args)| {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            self.registry.find(&args).is_some_and(|command| self.wakes_multi_core(db, command, &args))
        })
    }

    /// The commands that are to be executed, with their databases.
    fn commands_of(&self, purpose: &Purpose) -> Vec<(Db, Vec<Vec<u8>>)> {
        let of_client = |client: ClientRef, command: Option<&Vec<Vec<u8>>>| {
            let Some(client) = self.clients.get(client) else { return Vec::new() };
            let queued = client.session.multi.iter().flat_map(|multi| multi.commands.iter());
            let queued = queued.map(|(_, args)| args.map(<[u8]>::to_vec).collect());
            let commands: Vec<Vec<Vec<u8>>> = command.map_or_else(|| queued.collect(), |command| vec![command.clone()]);
            commands.into_iter().map(|args| (client.session.db, args)).collect()
        };
        match purpose {
            Purpose::Command(client, args) => of_client(*client, Some(args)),
            Purpose::Transaction(client) => of_client(*client, None),
            Purpose::Clients(wishes) => {
                wishes.iter().flat_map(|wish| of_client(wish.client, wish.command.as_ref())).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Gives back what a borrow has, and asks for all stores, in their order.
    fn begin_anew_with_all(&mut self, number: BorrowId, bump: &Bump) -> Flow {
        let Some(borrow) = self.cross_core.borrows.pending.remove(&number) else { return Flow::Done };
        self.send_home(&borrow.cores);
        let number = self.cross_core.borrows.next_id();
        self.cross_core
            .borrows
            .pending
            .insert(number, PendingBorrow { cores: self.all_cores(), here: 0, cut: None, ..borrow });
        self.collect(number, bump)
    }

    fn execute_borrower(&mut self, number: BorrowId, bump: &Bump) -> Flow {
        let Some(borrow) = self.cross_core.borrows.pending.remove(&number) else { return Flow::Done };
        self.begin_moment();
        let borrowed = || Borrowed { cores: borrow.cores.clone(), since: Some(borrow.since) };
        let client = borrow.purpose.client();
        let gone = client.is_some_and(|client| self.clients.get(client).is_none());
        let mut flow = Flow::Done;
        match borrow.purpose {
            Purpose::LateBorrow => {
                self.late_lock_granted(&borrow.cores, bump);
                return Flow::Done;
            }
            Purpose::Migration(_, number) if gone => self.forget_migration(number),
            _ if gone => {}
            Purpose::Migration(_, number) => {
                let stay;
                (flow, stay) = self.migration_has_stores(number, &borrow.cores);
                if stay {
                    return flow;
                }
                if let Some(client) = client {
                    self.stop_timer(client.index);
                }
            }
            Purpose::Clients(wishes) => {
                self.serve_clients(wishes, &borrow.cores, bump);
                return Flow::Done;
            }
            Purpose::GlobalOp(number, order) => self.carry_out(number, *order),
            Purpose::Work(client, work) => {
                work(self, client.index);
                self.stop_timer(client.index);
            }
            Purpose::Command(client, args) => {
                flow = self.execute_with_stores(client.index, &args, borrowed(), bump);
                if flow == Flow::Wait {
                    return flow;
                }
            }
            Purpose::StalledKey(stalled_key) => self.serve_stalled_key(&stalled_key),
            Purpose::Batch(from, batch) => {
                self.cross_core.borrows.batch_waits = false;
                self.run_batch(from, batch, &borrow.cores, bump);
            }
            Purpose::Script(from, batch) => {
                flow = self.execute_script_batch(from, batch, borrowed(), bump);
                if flow == Flow::Wait {
                    return flow;
                }
            }
            // It gives the stores back itself.
            Purpose::Transaction(client) if self.transacting(client.index) => {
                return self.resume_transaction(client.index, bump);
            }
            Purpose::Transaction(client) => return self.begin_transaction(client.index, &borrow.cores, true, bump),
        }
        self.give_back(&borrow.cores);
        self.serve_ready(bump);
        flow
    }

    /// Executes a command that has its stores. [`Flow::Wait`]: a script keeps them.
    fn execute_with_stores(&mut self, at: ClientSlot, args: &[Vec<u8>], borrowed: Borrowed, bump: &Bump) -> Flow {
        let args: &[&[u8]] = bump.alloc_slice_fill_iter(args.iter().map(|arg| &*bump.alloc_slice_copy(arg)));
        let request = self.resolve(args, bump);
        let mut flow = Flow::Done;
        match request.command.map(|command| (&command.run, command.spec.flags())) {
            Some((_, flags)) if self.lacks_room(flags, &borrowed.cores) => {
                self.refuse(at, &request, Error::OutOfMemory);
            }
            Some((Run::Keyed(handler), _)) => {
                flow = self.execute(at, &request, *handler);
                self.remember_read(at, &request);
            }
            Some((Run::Script, _)) => {
                flow = self.execute_multi_core_script(at, &request, borrowed);
                if flow == Flow::Wait {
                    return flow;
                }
            }
            _ => {}
        }
        self.record_time(at, &[request]);
        flow
    }

    /// Serves those who wait for what was done to borrowed stores, returns these and frees this core's own if it is
    /// among `cores`.
    pub(crate) fn give_back(&mut self, cores: &[CoreId]) {
        if self.holds_ready(cores) {
            self.serve_held(cores, &Bump::new());
        }
        if self.stores.has_changes() {
            // What was done here is told from here, once.
            self.note_changes(None);
        }
        self.send_home(cores);
    }

    fn send_home(&mut self, cores: &[CoreId]) {
        for core in cores {
            if *core == self.options.core {
                self.unlock();
            } else if let Some(store) = self.stores.take(*core) {
                self.send((*core).into(), Message::Returned(store, self.replication.log.reached()));
            }
        }
    }

    /// A store this core asked for is here.
    pub(crate) fn lent(&mut self, from: ThreadId, lent: (BorrowId, Box<Store>, LogEnd), cut: Option<Cut>, bump: &Bump) {
        let (number, mut store, mark) = lent;
        self.replication.log.follow(mark);
        let Some(borrow) = self.cross_core.borrows.pending.get_mut(&number) else {
            // It has begun anew, or given up.
            return self.send(from, Message::Returned(store, self.replication.log.reached()));
        };
        if borrow.behind > 0 {
            borrow.behind -= 1;
        } else {
            (borrow.here, borrow.cut) = (borrow.here + 1, cut);
        }
        let is_complete = borrow.behind == 0;
        self.tell_prefixes(&mut store);
        self.stores.put(CoreId(from.0 as u8), store);
        if is_complete {
            self.collect_and_go_on(number, bump);
        }
    }

    fn collect_and_go_on(&mut self, number: BorrowId, bump: &Bump) {
        let Some(client) = self.cross_core.borrows.pending.get(&number).map(|borrow| borrow.purpose.client()) else {
            return;
        };
        let flow = self.collect(number, bump);
        client.into_iter().for_each(|client| self.release_borrower(client, flow, bump));
    }

    /// Lets a client go on whose command had to wait for stores.
    fn release_borrower(&mut self, client: ClientRef, flow: Flow, bump: &Bump) {
        match self.clients.get_mut(client) {
            Some(client) if flow == Flow::Done => {
                let at = client.reference.index;
                self.release(at, StallReason::Answer, bump);
            }
            Some(client) if flow == Flow::Blocked => client.stall = Some(StallReason::Blocked),
            _ => {}
        }
    }
}
