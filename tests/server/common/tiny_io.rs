//! Runs a test with `debug-tiny-io` on all its coreslot nodes, and checks that their queues did overflow.

use super::client::Client;
use std::cell::RefCell;
use std::net::TcpStream;

thread_local! {
    /// The final INFO of each node of the current test; `None` outside [`run`].
    static REPORTS: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Counters of queues that the epoll backend does not have.
const IO_URING_ONLY: [&str; 2] = ["io_submission_overflows", "io_completion_overflows"];

/// Runs `test`, then asserts that each INFO field in `counters` is positive on at least one node. Under epoll, skips the counters
/// that apply only to io_uring.
pub fn run(test: fn(), counters: &[&str]) {
    REPORTS.set(Some(String::new()));
    test();
    let reports = REPORTS.take().expect("set above");
    let uses_epoll = reports.contains("multiplexing_api:epoll");
    for counter in counters.iter().filter(|counter| !(uses_epoll && IO_URING_ONLY.contains(counter))) {
        let mut values = reports.lines().filter_map(|line| line.strip_prefix(counter)?.strip_prefix(':'));
        assert!(values.any(|value| value != "0"), "{counter} stayed 0:\n{reports}");
    }
}

/// Returns the arguments that enable `debug-tiny-io`, if `program` is coreslot and is started inside `run`.
pub(super) fn args(program: &str) -> &'static [&'static str] {
    if REPORTS.with_borrow(Option::is_some) && program == super::program() { &["--debug-tiny-io", "yes"] } else { &[] }
}

/// Records the counters of a node that is about to be dropped.
pub(super) fn record(node: &super::Node) {
    REPORTS.with_borrow_mut(|reports| {
        if let Some(reports) = reports.as_mut().filter(|_| !std::thread::panicking())
            && let Ok(stream) = TcpStream::connect(("127.0.0.1", node.port()))
            && let Ok(info) = Client::over(stream).try_call(&["INFO", "server", "coreslot"])
        {
            reports.push_str(&info.text());
        }
    });
}
