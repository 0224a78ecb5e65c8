//! Samples the slots of incoming commands and of execution time, to balance slots and connections across cores.

use crate::request::Request;
use coreslot_base::ids::ClientRef;
use coreslot_slot::Slot;

/// The sampling interval in commands. It is prime so that the samples do not align with a repeating pattern of commands.
pub const PERIOD: usize = 31;

/// The execution time that counts as much as one sample: a quick command takes about a microsecond.
const SAMPLE_NS: u64 = PERIOD as u64 * 1000;

/// Maximum samples per tick.
const MAX_SAMPLES: usize = 16 * 1024;

/// A data core's samples.
#[derive(Default)]
pub struct Sampler {
    /// Commands to skip before the next sample.
    skip: usize,
    /// Execution time that has not given a sample yet.
    spent_ns: u64,
    pub(crate) samples: Vec<(Option<ClientRef>, Slot)>,
}

impl Sampler {
    /// Adds samples in proportion to the time of a command that can be slow.
    #[inline]
    pub(crate) fn spend(&mut self, time_ns: u64, slot: impl FnOnce() -> Option<Slot>) {
        self.spent_ns += time_ns;
        if self.spent_ns >= SAMPLE_NS {
            let count = ((self.spent_ns / SAMPLE_NS) as usize).min(MAX_SAMPLES - self.samples.len());
            self.samples.extend(slot().into_iter().flat_map(|slot| std::iter::repeat_n((None, slot), count)));
            self.spent_ns %= SAMPLE_NS;
        }
    }

    /// Samples commands from a client or the primary.
    #[inline(always)]
    pub(crate) fn note(&mut self, client: impl Fn() -> Option<ClientRef>, requests: &[Request<'_>]) {
        while let Some(request) = requests.get(self.skip) {
            self.samples
                .extend(request.key.filter(|_| self.samples.len() < MAX_SAMPLES).map(|key| (client(), key.slot)));
            self.skip += PERIOD;
        }
        self.skip -= requests.len();
    }
}
