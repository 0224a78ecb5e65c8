//! Checks the consistency of the stream, the replicas, the link to this node's primary, and the state sent to the data cores.

use super::Replication;

impl Replication {
    /// Panics if the state is inconsistent. Must be called between events.
    pub fn check_invariants(&self) {
        self.log().check_invariants();
        self.replicas.check_invariants(&self.log);
        self.upstream.iter().for_each(|upstream| upstream.check_invariants());
        assert_eq!(self.node_state.replica, self.is_replica(), "the data cores have the wrong role");
        let feeds_stream = !self.is_replica() && self.is_logging() && !self.disk.loading;
        assert!(self.node_state.log || !feeds_stream && !self.disk.logs, "the data cores do not log their writes");
        assert!(!self.needs_drain || !self.is_settled(), "the log was not drained after a change");
    }
}
