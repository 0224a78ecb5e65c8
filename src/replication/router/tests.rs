//! Tests the framer, the router and the apply queue together.

use super::*;
use crate::apply_queue::{ApplyQueue, QueuedFrame, RouteTask};
use crate::framer::Framer;
use std::sync::Arc;

/// Creates a router that selects the core by the first digit of the key.
fn router(cores: u8) -> Arc<Router> {
    let target = move |args: &[&[u8]]| match args {
        [b"PUBLISH"] => Target::All,
        [b"CONTROL"] => Target::Alone,
        [b"DEL", _, _, ..] => Target::Owners(1),
        [_, key] | [_, key, _] => Target::Core(CoreId((key[0] - b'0') % cores)),
        _ => Target::Several,
    };
    Arc::new(Router::new(cores.into(), Box::new(target)))
}

fn encode(lines: &[&str]) -> Vec<u8> {
    let bulks = |line: &str| line.split(' ').map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect::<Vec<_>>();
    lines
        .iter()
        .map(|line| bulks(line))
        .flat_map(|bulks| format!("*{}\r\n{}", bulks.len(), bulks.concat()).into_bytes())
        .collect()
}

fn queue(stream: &[u8], step: usize, router: &Arc<Router>) -> ApplyQueue {
    let (mut framer, mut queue) = (Framer::new(Db(0)), ApplyQueue::default());
    for bytes in stream.chunks(step) {
        framer.input().extend_from_slice(bytes);
        framer.next_frame().into_iter().for_each(|frame| queue.push(QueuedFrame::new(frame, router)));
    }
    queue
}

fn pop(queue: &mut ApplyQueue, router: &Arc<Router>) -> Option<Window> {
    queue.take_tasks(router).for_each(RouteTask::run);
    queue.pop_if(router, |_| true).unwrap()
}

fn windows(lines: &[&str], step: usize) -> Vec<Window> {
    let (stream, router) = (encode(lines), router(4));
    let mut queue = queue(&stream, step, &router);
    let windows: Vec<Window> = std::iter::from_fn(|| pop(&mut queue, &router)).collect();
    assert_eq!(windows.iter().flat_map(|window| window.stream.clone()).collect::<Vec<u8>>(), stream);
    assert!(queue.is_empty() && queue.waiting() == 0);
    windows
}

/// Formats a window's commands as `command@db`, with `|` between cores. `!` marks a window that locks all shards, and `?` marks a
/// request for an acknowledgement.
fn show(window: &Window) -> String {
    let part = |(_, part): &(CoreId, Part)| {
        let mut args = part.spans.iter().map(|span| String::from_utf8_lossy(span.of(&window.frame)));
        let command = |(db, count, _): &(Db, usize, bool)| {
            format!("{}@{db}", Vec::from_iter(args.by_ref().take(*count)).join(" "))
        };
        Vec::from_iter(part.commands.iter().map(command)).join(", ")
    };
    let (mark, ack) = (if window.together { "!" } else { "" }, if window.wants_ack { "?" } else { "" });
    format!("{mark}{}{ack}", Vec::from_iter(window.parts.iter().map(part)).join(" | "))
}

fn shown(lines: &[&str], step: usize) -> Vec<String> {
    windows(lines, step).iter().map(show).filter(|text| !text.is_empty()).collect()
}

fn size(window: &Window) -> usize {
    window.parts.iter().map(|(_, part)| part.commands.len()).sum()
}

#[test]
fn commands_go_to_their_cores_with_their_database() {
    let lines = ["SELECT 3", "SET 0a x", "PING", "SET 1b y", "SELECT 1", "SET 0c z", "REPLCONF GETACK *", "SELECT 2"];
    assert_eq!(shown(&lines, usize::MAX), ["SET 0a x@3, SET 0c z@1 | SET 1b y@3?"]);
    assert_eq!(windows(&lines, usize::MAX)[0].end.db, Db(2));
    assert_eq!(shown(&["PUBLISH"], 1), [["PUBLISH@0"; 4].join(" | ")]);
}

#[test]
fn cross_core_commands_share_a_window_with_a_short_run_between_them() {
    let lines = ["SET 0a x", "MSET 0a 1 1b 2", "SET 2c z", "MULTI", "SET 0a 1", "PUBLISH", "EXEC", "SET 1x y"];
    let expected = ["SET 0a x@0", "!MSET 0a 1 1b 2@0, SET 2c z@0, SET 0a 1@0, PUBLISH@0", "SET 1x y@0"];
    assert_eq!(shown(&lines, usize::MAX), expected);
    let long = [&["MSET 0a 1 1b 2"][..], &["SET 0a x", "SET 1a x"].repeat(100), &["MSET 0a 1 1b 2"]].concat();
    assert_eq!(Vec::from_iter(windows(&long, usize::MAX).iter().map(size)), [1, 200, 1]);
}

#[test]
fn separable_writes_go_to_their_owners_in_one_window() {
    let lines = ["DEL 1a 0b 1c", "MULTI", "SET 2a 1", "DEL 0d 2e", "EXEC"];
    assert_eq!(shown(&lines, 1), ["DEL 0b@0 | DEL 1a@0, DEL 1c@0", "DEL 0d@0 | SET 2a 1@0, DEL 2e@0"]);
}

#[test]
fn a_control_message_has_a_window_of_its_own() {
    let lines = ["MSET 0a 1 1b 2", "CONTROL", "CONTROL", "SET 1x y", "MSET 0a 1 1b 2"];
    let expected = ["!MSET 0a 1 1b 2@0", "!CONTROL@0", "!CONTROL@0", "SET 1x y@0", "!MSET 0a 1 1b 2@0"];
    assert_eq!(shown(&lines, usize::MAX), expected);
}

#[test]
fn windows_grow_with_the_cores_that_share_them() {
    let first = |lines: &[&str]| size(&windows(&lines.repeat(1000), usize::MAX)[0]);
    assert_eq!(first(&["SET 3a x"]), 171);
    assert_eq!(first(&["SET 0a x", "SET 1a x", "SET 2a x", "SET 3a x"]), 4 * 170 + 1);
    assert_eq!(first(&["MSET 0a 1 1b 2"]), 410);
}

#[test]
fn window_keeps_transaction_and_selected_db() {
    let lines = ["MULTI", "SET 0a 1", "PUBLISH", "SELECT 5", "EXEC", "SELECT 6", "SET 1x y"];
    for step in [1, 7, usize::MAX] {
        assert_eq!(shown(&lines, step), ["!SET 0a 1@0, PUBLISH@0", "SET 1x y@6"]);
    }
    let first = &windows(&lines, usize::MAX)[0];
    assert_eq!((first.end.db, &first.stream[..]), (Db(5), &encode(&lines[..5])[..]));
}

#[test]
fn a_new_router_routes_the_rest_of_a_frame_again() {
    let (old, new) = (router(4), router(1));
    let mut queue = queue(&encode(&["SET 3a x"; 200]), usize::MAX, &old);
    assert_eq!(pop(&mut queue, &old).unwrap().parts[0].0, CoreId(3));
    assert!(queue.pop_if(&new, |_| true).unwrap().is_none());
    let rest = pop(&mut queue, &new).unwrap();
    assert_eq!((rest.parts[0].0, size(&rest), queue.is_empty()), (CoreId(0), 29, true));
}

#[test]
fn frames_are_dispatched_in_order() {
    let (router, stream) = (router(4), encode(&["SET 3a x"; 2000]));
    let mut queue = queue(&stream, stream.len() / 2, &router);
    let [first, second]: [RouteTask; 2] = Vec::from_iter(queue.take_tasks(&router)).try_into().unwrap();
    second.run();
    assert!(queue.pop_if(&router, |_| true).unwrap().is_none());
    first.run();
    assert_eq!(std::iter::from_fn(|| pop(&mut queue, &router)).map(|window| size(&window)).sum::<usize>(), 2000);
}

#[test]
fn malformed_input_is_an_error_after_the_commands_before_it() {
    for bad in [&b"HELLO\r\n"[..], b"*1\r\n:5\r\n"] {
        let router = router(4);
        let mut queue = queue(&[&encode(&["SET 0a x"]), bad, &encode(&["SET 0b y"])].concat(), usize::MAX, &router);
        assert_eq!(show(&pop(&mut queue, &router).unwrap()), "SET 0a x@0");
        assert!(queue.pop_if(&router, |_| true).is_err());
    }
}
