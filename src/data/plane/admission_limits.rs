//! How many new connections a core takes on in one turn.

use coreslot_mesh::shared_stats::SharedStats;

/// `max-new-connections-per-cycle` and `max-new-tls-connections-per-cycle`. The bus core sets them.
#[derive(Clone)]
pub struct AdmissionLimits(SharedStats<2>);

impl Default for AdmissionLimits {
    fn default() -> AdmissionLimits {
        AdmissionLimits(SharedStats::new(1))
    }
}

impl AdmissionLimits {
    /// Changes the limits.
    pub fn set(&self, accepts: u64, handshakes: u64) {
        self.0.show(0, [accepts, handshakes]);
    }

    /// Returns the connections to accept from each listener.
    pub fn accepts(&self) -> usize {
        self.0.see(0)[0].max(1) as usize
    }

    /// Returns the TLS handshakes to start.
    pub fn handshakes(&self) -> usize {
        self.0.see(0)[1].max(1) as usize
    }
}
