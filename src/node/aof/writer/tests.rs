//! Tests of the AOF writer, with real files.

use super::*;
use coreslot_cores::wake;
use std::assert_matches;

fn names(dir: &std::path::Path) -> Names {
    Names { dir: dir.to_owned(), folder: "logs".into(), file: "a".into() }
}

fn writer(dir: &std::path::Path) -> LogWriter {
    LogWriter::start(Directory::open(names(dir)).unwrap(), GroupCommit::new(wake::waker().unwrap().0)).unwrap()
}

fn next(writer: &LogWriter) -> Event {
    writer.events.recv().unwrap()
}

fn append(text: &'static str) -> Task {
    Task::Append(vec![text.into()], 0)
}

fn flush(writer: &LogWriter) {
    writer.give(Task::Flush);
    assert_matches!(next(writer), Event::Flushed);
}

#[test]
fn flushed_appends_are_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    writer.give(Task::Start(true, b"empty".to_vec()));
    assert_matches!(next(&writer), Event::Started(Ok(Sizes { base: 5, incr: 0, .. })));
    writer.give(append("one"));
    flush(&writer);
    assert_eq!(writer.sizes().incr, 3);
    assert_eq!(std::fs::read(dir.path().join("logs/a.1.incr.aof")).unwrap(), b"one");
    writer.give(Task::Cut(1, Incr::Listed, names(dir.path())));
    let base = dir.path().join("temp");
    std::fs::write(&base, "base").unwrap();
    writer.give(append("two"));
    writer.give(Task::Rewritten(base, true));
    assert_matches!(next(&writer), Event::Rewritten(Ok(())));
    drop(writer);
    assert_eq!(std::fs::read(dir.path().join("logs/a.2.incr.aof")).unwrap(), b"two");
    assert!(!dir.path().join("logs/a.1.incr.aof").exists());
}

#[test]
fn only_an_fsync_of_the_current_file_postpones_a_write() {
    let dir = tempfile::tempdir().unwrap();
    let (to_sync, _unanswered) = channel();
    let (events, _) = channel();
    let commit = GroupCommit::new(wake::waker().unwrap().0);
    let directory = Directory::open(names(dir.path())).unwrap();
    let mut thread = Thread::new(directory, to_sync, events, Default::default(), commit);
    let mut run = |task| {
        thread.execute(task);
        thread.finish_round();
        thread.sizes().waiting
    };
    run(Task::Configure(Fsync::EverySecond, false));
    run(Task::Start(true, Vec::new()));
    run(append("one"));
    run(Task::Cut(1, Incr::Listed, names(dir.path())));
    assert_eq!(run(append("two")), 0);
    let marker = dir.path().join("logs/a.1.incr.aof.3.unsynced");
    assert!(marker.exists());
    run(Task::Synced(Ok(()), Vec::new()));
    assert!(!marker.exists());
    run(Task::Sync(7));
    assert_eq!(run(append("three")), 5);
}

#[test]
fn a_rewrite_leaves_no_marker_of_an_earlier_run() {
    let dir = tempfile::tempdir().unwrap();
    let first = writer(dir.path());
    first.give(Task::Start(true, Vec::new()));
    first.give(append("one"));
    first.give(Task::Cut(1, Incr::Listed, names(dir.path())));
    drop(first);
    let second = writer(dir.path());
    second.give(Task::Start(true, Vec::new()));
    second.give(Task::Cut(1, Incr::Listed, names(dir.path())));
    drop(second);
    assert!(dir.path().join("logs/a.3.incr.aof").exists());
    assert!(!dir.path().join("logs/a.1.incr.aof.3.unsynced").exists());
}

#[test]
fn appends_to_closed_aof_are_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    writer.give(append("one"));
    flush(&writer);
    writer.give(Task::Cut(1, Incr::Temporary, names(dir.path())));
    writer.give(Task::GiveUp);
    writer.give(Task::Close);
    assert_matches!(next(&writer), Event::Closed);
    assert!(!dir.path().join("logs/temp-a.incr").exists());
}

#[test]
fn the_periodic_fsync_of_an_incomplete_aof_confirms_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    writer.give(Task::Configure(Fsync::EverySecond, false));
    writer.give(Task::Cut(1, Incr::Temporary, names(dir.path())));
    writer.give(append("one"));
    writer.give(Task::Sync(7));
    for is_syncing in [true, false] {
        // A short fsync can start and finish between two polls, so stop waiting at a deadline.
        let deadline = std::time::Instant::now() + Duration::from_secs(3);
        while writer.sizes().syncing != is_syncing && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(100));
        }
    }
    assert!(!writer.events.try_iter().any(|event| matches!(event, Event::Synced(_, true))), "there is no base");
    let base = dir.path().join("temp");
    std::fs::write(&base, "base").unwrap();
    writer.give(Task::Rewritten(base, true));
    while !matches!(next(&writer), Event::Synced(tickets, true) if tickets == [7]) {}
}

#[test]
fn the_answer_to_an_abandoned_request_does_not_confirm_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    writer.give(Task::Configure(Fsync::No, false));
    writer.give(Task::Start(true, b"empty".to_vec()));
    let answer = || loop {
        match writer.event() {
            Some(Event::Synced(tickets, is_synced)) if tickets.contains(&7) => break is_synced,
            _ => std::thread::yield_now(),
        }
    };
    writer.give(Task::Sync(7));
    // Let the writer answer before the next write.
    std::thread::sleep(Duration::from_millis(200));
    writer.give(append("one"));
    writer.give(Task::Sync(7));
    assert!(!answer());
    writer.give(Task::Configure(Fsync::EverySecond, false));
    while !answer() {}
}

#[test]
fn reloading_does_not_count_as_an_fsync() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    writer.give(Task::Configure(Fsync::No, false));
    writer.give(Task::Start(true, b"empty".to_vec()));
    writer.give(append("one"));
    writer.give(Task::Flush);
    while !matches!(next(&writer), Event::Flushed) {}
    writer.give(Task::Adopt(Box::new(Directory::open(names(dir.path())).unwrap())));
    writer.give(Task::Sync(7));
    let answer = std::iter::repeat_with(|| next(&writer)).find(|event| matches!(event, Event::Synced(..)));
    assert!(matches!(answer, Some(Event::Synced(_, false))), "{answer:?}");
}

#[test]
fn a_base_is_refused_if_no_file_begins_at_its_cut() {
    let dir = tempfile::tempdir().unwrap();
    let writer = writer(dir.path());
    let base = dir.path().join("temp");
    std::fs::write(&base, "one").unwrap();
    std::fs::create_dir_all(dir.path().join("logs/a.2.incr.aof")).unwrap();
    writer.give(Task::Start(true, b"empty".to_vec()));
    writer.give(append("one"));
    writer.give(Task::Cut(7, Incr::Listed, names(dir.path())));
    writer.give(append("two"));
    writer.give(Task::Rewritten(base.clone(), true));
    while !matches!(next(&writer), Event::Uncut(7, _)) {}
    let installed = std::iter::repeat_with(|| next(&writer)).find(|event| matches!(event, Event::Rewritten(_)));
    assert!(matches!(installed, Some(Event::Rewritten(Err(_)))), "{installed:?}");
    drop(writer);
    assert_eq!(Directory::open(names(dir.path())).unwrap().parts(), ["a.1.base.rdb", "a.1.incr.aof"]);
    assert_eq!(std::fs::read(dir.path().join("logs/a.1.incr.aof")).unwrap(), b"onetwo");
    assert!(!base.exists());
}

#[test]
fn old_aof_stays_complete_during_move() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let writer = writer(old.path());
    writer.give(Task::Start(true, b"empty".to_vec()));
    writer.give(append("one"));
    writer.give(Task::Cut(1, Incr::Listed, names(new.path())));
    writer.give(append("two"));
    writer.give(Task::Flush);
    while !matches!(next(&writer), Event::Flushed) {}
    assert_eq!(std::fs::read(old.path().join("logs/a.1.incr.aof")).unwrap(), b"onetwo");
    assert!(Directory::open(names(new.path())).unwrap().is_empty());
    let base = new.path().join("temp");
    std::fs::write(&base, "base").unwrap();
    writer.give(Task::Rewritten(base, true));
    writer.give(append("three"));
    while !matches!(next(&writer), Event::Rewritten(Ok(()))) {}
    drop(writer);
    assert_eq!(Directory::open(names(new.path())).unwrap().parts(), ["a.1.base.rdb", "a.1.incr.aof"]);
    assert_eq!(std::fs::read(new.path().join("logs/a.1.incr.aof")).unwrap(), b"twothree");
    assert_eq!(std::fs::read(old.path().join("logs/a.1.incr.aof")).unwrap(), b"onetwo");
}

#[test]
fn only_a_rewrite_that_begins_after_a_failed_fsync_confirms_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, base) = (writer(dir.path()), dir.path().join("temp"));
    writer.give(Task::Configure(Fsync::Always, false));
    writer.give(Task::Start(true, b"empty".to_vec()));
    let answers = [Err(io::Error::other("I/O error")), Ok(())].map(|result| {
        std::fs::write(&base, "base").unwrap();
        writer.give(Task::Cut(1, Incr::Listed, names(dir.path())));
        writer.give(Task::Synced(result, Vec::new()));
        writer.give(Task::Rewritten(base.clone(), true));
        writer.give(Task::Synced(Ok(()), vec![7]));
        writer.give(Task::Flush);
        let events = std::iter::repeat_with(|| next(&writer)).take_while(|event| !matches!(event, Event::Flushed));
        events.filter(|event| matches!(event, Event::Synced(_, true))).count() > 0
    });
    assert_eq!(answers, [false, true]);
}
