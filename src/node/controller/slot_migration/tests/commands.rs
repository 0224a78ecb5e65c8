//! The commands that start migrations and report on them, on node `a`.

use super::*;
use crate::controller::{replication, windows};

fn primary() -> Replication {
    let router = windows::router(registry(), OwnerMap::even(1));
    replication::create(&Config::default(), router, Arc::default(), registry(), Xoshiro256PlusPlus::seed_from_u64(1))
}

fn migrate(migrations: &mut SlotMigrations, line: &str) -> Handled {
    migrations.migrate(&words(&line.replace('@', id(b'b').as_str())), &starting(b'a'), &mut primary())
}

fn request(migrations: &mut SlotMigrations, range: &str) -> bool {
    let mut bytes = Vec::new();
    let reply = &mut Reply::new(&mut bytes, Proto::Resp2);
    migrations.request(&words(range), Some(&starting(b'a')), &mut primary(), reply).is_ok()
}

fn text(write: impl FnOnce(&mut Reply<'_>)) -> String {
    let mut bytes = Vec::new();
    write(&mut Reply::new(&mut bytes, Proto::Resp2));
    String::from_utf8(bytes).unwrap()
}

#[test]
fn migrateslots_rejects_bad_ranges() {
    let migrations = &mut SlotMigrations::default();
    migrate(migrations, "SLOTSRANGE 9 9 NODE @").unwrap();
    for (line, error) in [
        ("OTHER 1 1 NODE @", "syntax"),
        ("SLOTSRANGE 1 1 OTHER @", "syntax"),
        ("SLOTSRANGE NODE @", "no range"),
        ("SLOTSRANGE -1 1 NODE @", "out of range"),
        ("SLOTSRANGE 2 1 NODE @", "greater"),
        ("SLOTSRANGE 1 2 2 3 NODE @", "multiple times"),
        ("SLOTSRANGE 1 1 NODE @ SLOTSRANGE 1 1 NODE @", "already"),
        ("SLOTSRANGE 9 9 NODE @", "already"),
    ] {
        assert!(migrate(migrations, line).unwrap_err().to_string().contains(error), "{line}");
    }
    let lines = ["CLUSTER SETSLOT 9", "CLUSTER SETSLOT 8", "CLUSTER ADDSLOTS 9"];
    assert_eq!(lines.map(|line| migrations.sets_moving_slot(&words(line))), [true, false, false]);
    assert!(!migrations.is_idle() && migrations.owner_of(LinkId(7)).is_none());
}

#[test]
fn a_slot_is_requested_and_imported_once() {
    let migrations = &mut SlotMigrations::default();
    let admit = |migrations: &mut SlotMigrations, keyword: &str, is_ready| {
        let line = format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {0} {keyword} {0} SLOTSRANGE 10000 10000", id(b'b'));
        migrations.admit(&words(&line), Some(&mut starting(b'a')), is_ready)
    };
    assert!(request(migrations, "10000 10000") && !request(migrations, "10000 10001"));
    assert_eq!(migrations.requested(&slots(&[10000]), id(b'c')).or(migrations.requested(&slots(&[1]), id(b'b'))), None);
    assert!(admit(migrations, "OTHER", true).is_err() && admit(migrations, "NAME", false).is_err());
    let job = admit(migrations, "NAME", true).unwrap();
    assert!(job.task.is_some());
    migrations.imports.add(job, source());
    assert!(admit(migrations, "NAME", true).is_err() && !request(migrations, "10000 10000") && !migrations.is_idle());
}

#[test]
fn replies_to_a_request() {
    for (reply, expected) in [("+OK\r\n", Some("<close>")), ("-ERR\r\n", None), (&"x".repeat(2000), None)] {
        let migrations = &mut SlotMigrations::default();
        let out = &mut Outgoing::default();
        request(migrations, "10000 10000");
        assert_eq!(migrations.requests[0].receive(reply.as_bytes(), out).ok().map(|()| sent(out)).as_deref(), expected);
    }
}

#[test]
fn a_finished_export_is_reported() {
    let migrations = &mut SlotMigrations::default();
    assert_eq!(job(true).state, "connecting");
    migrations.archive(job(true), Outcome::Success, &Config::default());
    assert_eq!(migrations.stats().slots_exported, 3);
    assert!(text(|reply| migrations.write(reply)).contains("EXPORT"));
    let status = |filter| text(|reply| migrations.write_tasks(request::parse_filter(&words(filter)).unwrap(), reply));
    assert!(status("ALL").contains("migrate") && !status("ALL").contains("end_time\r\n:0"));
    assert_eq!(status("ID other"), "*0\r\n");
}

#[test]
fn leftover_slots_are_exported_with_backoff() {
    let migrations = &mut SlotMigrations::default();
    let cluster = starting(b'a');
    let replication = &mut primary();
    let mut attempt = |migrations: &mut SlotMigrations, successor, second: u64| {
        migrations.export_leftovers(Some((slots(&[1]), id(successor))), &cluster, replication, second * 1000);
    };
    attempt(migrations, b'c', 1);
    assert!(migrations.is_idle());
    let mut failures = Vec::new();
    for second in 0..600 {
        attempt(migrations, b'b', second);
        // The first attempt takes long.
        failures.extend(migrations.exports.pop_front_if(|_| second >= 9).map(|_| second));
    }
    assert_eq!(failures, [9, 10, 14, 22, 38, 70, 134, 262]);
}

#[test]
fn auth_omits_an_empty_user() {
    assert_eq!(auth_command(&config("masterauth secret")), Some(encode(&words("AUTH secret"))));
}
