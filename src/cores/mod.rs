//! The node's threads: the data cores and the bus core. Only their event loops connect the data plane and the control plane to
//! sockets, queues and clocks.

pub mod acceptor;
pub mod bus;
pub mod clock;
pub mod commit;
pub mod data_core;
pub mod log_barrier;
pub mod sockets;
pub mod stream;
pub mod unpinned;
pub mod wake;
