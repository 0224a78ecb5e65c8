//! The node's threads: the data cores and the bus core. Only their event loops connect the data plane and the control plane to
//! sockets, queues and clocks.
#![warn(missing_docs)]

pub mod acceptor;
pub mod affinity;
pub mod bus;
pub mod clock;
pub mod commit;
pub mod data_core;
pub mod log_barrier;
pub mod sockets;
pub mod stream;
pub mod unpinned;
pub mod wake;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());
