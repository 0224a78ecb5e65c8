//! The threads of a node: the loop of a data core, and the bus core. Here, and only here, planes meet
//! sockets, queues and clocks.

pub mod acceptor;
pub mod bus;
pub mod clock;
pub mod commit;
pub mod data_core;
pub mod log_barrier;
pub mod sockets;
pub mod wake;
