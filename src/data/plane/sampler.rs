//! Samples the slots of incoming commands, to balance slots and connections across cores.

use crate::request::Request;
use coreslot_base::ids::ClientRef;
use coreslot_slot::Slot;

/// The sampling interval in commands. It is prime so that the samples do not align with a repeating pattern of commands.
pub const PERIOD: usize = 31;

/// Maximum samples per tick.
const MAX_SAMPLES: usize = 16 * 1024;

/// A data core's samples.
#[derive(Default)]
pub struct Sampler {
    /// Commands to skip before the next sample.
    skip: usize,
    pub(crate) samples: Vec<(Option<ClientRef>, Slot)>,
}

impl Sampler {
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
