//! Fatal signals are written to the configured log and still terminate the process.

use crate::common::Node;
use coreslot::node::config::Config;
use std::fs;
use std::hint::black_box;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

#[test]
fn each_fatal_signal_is_logged_once_in_the_configured_format() {
    let signals = [
        ("SEGV", libc::SIGSEGV),
        ("BUS", libc::SIGBUS),
        ("ILL", libc::SIGILL),
        ("FPE", libc::SIGFPE),
        ("ABRT", libc::SIGABRT),
    ];
    for (name, number) in signals {
        let mut node = Node::start(&["--logfile", "node.log", "--log-format", "json"]);
        let path = node.folder().join("node.log");
        fs::rename(&path, node.folder().join("rotated.log")).unwrap();
        node.signal(name);
        assert_eq!(node.wait_for_crash(), Some(number));
        let log = fs::read_to_string(path).unwrap();
        let expected = format!("\"message\":\"coreslot crashed by signal: {number} (SIG{name}), sent by process ");
        assert_eq!(log.matches(&expected).count(), 1, "{log}");
    }
}

#[test]
fn crash_log_enabled_controls_the_report() {
    for (enabled, reports) in [("yes", 1), ("no", 0)] {
        let mut node = Node::start(&["--enable-debug-command", "yes"]);
        let mut client = node.connect();
        assert_eq!(client.call(&["CONFIG", "SET", "crash-log-enabled", enabled]), "+OK\r\n");
        client.begin("DEBUG SEGFAULT");
        assert_eq!(node.wait_for_crash(), Some(libc::SIGSEGV));
        assert_eq!(node.log().matches("crashed by signal: 11").count(), reports);
    }
}

/// Reruns the test named `test` in a child process, which installs the node's logger and then calls `body`. Returns the child's
/// fatal signal and its log.
fn crash_in_child(test: &str, body: fn()) -> (Option<i32>, String) {
    const CHILD: &str = "CORESLOT_TEST_CRASH_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let mut config = Config::default();
        config.load_text(b"logfile crash.log").unwrap();
        let _drain = coreslot::node::log::init(&config).unwrap();
        std::thread::Builder::new().name("victim".into()).spawn(body).unwrap().join().unwrap();
        panic!("the child did not crash");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", test]).env(CHILD, "1").current_dir(&dir).output().unwrap();
    (output.status.signal(), fs::read_to_string(dir.path().join("crash.log")).unwrap())
}

#[test]
fn stack_overflow_is_logged_after_queued_records() {
    fn recurse(depth: u64) -> u64 {
        if depth == 0 { 0 } else { black_box(recurse(black_box(depth - 1))) + 1 }
    }
    let (signal, log) = crash_in_child("operation::crash_log::stack_overflow_is_logged_after_queued_records", || {
        log::warn!("queued");
        black_box(recurse(u64::MAX));
    });
    assert_eq!(signal, Some(libc::SIGSEGV));
    let (_, report) = log.split_once("# queued\n").expect("the queued record");
    assert!(report.contains("(SIGSEGV), stack overflow at") && report.contains("'victim', instruction /"), "{log}");
}

#[test]
fn a_blocked_logger_does_not_keep_the_process_alive() {
    let (signal, log) =
        crash_in_child("operation::crash_log::a_blocked_logger_does_not_keep_the_process_alive", || {
            // The crash reporter thread also writes its report to standard error, so holding this lock blocks that thread.
            let _held = std::io::stderr().lock();
            std::process::abort();
        });
    assert_eq!(signal, Some(libc::SIGABRT));
    assert!(log.ends_with("coreslot crashed by signal: 6\n"), "{log}");
}
