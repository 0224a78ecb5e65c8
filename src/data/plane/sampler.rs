//! The slots of some of the commands that a core reads: what moves of slots and connections go by.

use crate::base::ids::ClientRef;
use crate::data::plane::request::Request;
use crate::slot::Slot;

/// One command in so many is a sample: a prime, which no client's pattern is likely to share.
pub const PERIOD: usize = 31;

/// Samples that a core keeps between two ticks.
const MOST_SAMPLES: usize = 16 * 1024;

/// A data core's samples.
#[derive(Default)]
pub struct Sampler {
    /// Commands to be passed before the next sample.
    skip: usize,
    pub(crate) samples: Vec<(Option<ClientRef>, Slot)>,
}

impl Sampler {
    /// Takes note of commands that were read from a client, or from the primary.
    #[inline(always)]
    pub(crate) fn note(&mut self, client: impl Fn() -> Option<ClientRef>, requests: &[Request<'_>]) {
        while let Some(request) = requests.get(self.skip) {
            self.samples
                .extend(request.key.filter(|_| self.samples.len() < MOST_SAMPLES).map(|key| (client(), key.slot)));
            self.skip += PERIOD;
        }
        self.skip -= requests.len();
    }
}
