//! The limits of a query in progress: its time, and its client's memory.

use crate::Now;
use crate::client::Client;
use crate::client::charge::Charge;
use crate::memory_limit::client_eviction::ClientMemory;
use coreslot_resp::Error;

pub(super) struct Job {
    /// Monotonic times in nanoseconds.
    started: u64,
    deadline: Option<u64>,
    /// The memory that it holds beside that of its current step.
    pub held: usize,
    charge: Charge,
}

impl Job {
    pub fn new(now: Now, timeout_ms: Option<u64>) -> Job {
        let deadline = timeout_ms.map(|ms| now.mono_ns.saturating_add(ms.saturating_mul(1_000_000)));
        Job { started: now.mono_ns, deadline, held: 0, charge: Charge::default() }
    }

    pub fn deadline_ms(&self) -> Option<u64> {
        self.deadline.map(|deadline| deadline / 1_000_000)
    }

    pub fn elapsed_ms(&self, clock: fn() -> u64) -> f64 {
        clock().saturating_sub(self.started) as f64 / 1e6
    }

    pub fn check_time(&self, clock: fn() -> u64) -> Result<(), Error> {
        if self.deadline.is_some_and(|deadline| clock() > deadline) {
            return Err(Error::new("Timeout limit was reached: raise TIMEOUT, or make the query more selective"));
        }
        Ok(())
    }

    /// Prepares to let other clients run, while the current step holds `bytes`. Fails if nobody waits for the answer.
    pub fn suspend(&mut self, bytes: usize, client: &mut Client, memory: &mut ClientMemory) -> Result<(), Error> {
        if client.ended || client.session.closing {
            return Err(Error::new("ERR The search was stopped, because its connection is closing"));
        }
        self.hold(bytes, client, memory);
        Ok(())
    }

    /// Charges the client for its memory, of which the current step holds `bytes`.
    pub fn hold(&mut self, bytes: usize, client: &mut Client, memory: &mut ClientMemory) {
        self.charge = client.account.charge(self.held + bytes);
        memory.mark_changed(client.reference);
    }
}
