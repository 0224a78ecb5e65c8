//! The source's side, one condition at a time.

use super::super::export::changes::filter;
use super::super::export::{ExportResult, Stage};
use super::*;
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::limits::EXPORT_WINDOW;
use coreslot_cluster::migration::replica_sync::CONFIRMED_WITHIN_MS;
use coreslot_plane::message::replication::SnapshotPart;
use coreslot_storage::store::Progress;

struct Source {
    export: Export,
    cluster: Cluster,
    config: Config,
    cores: FanOut<Then>,
    out: Outgoing,
}

impl Source {
    /// Runs an export from `a` to `b` until it reaches `stage`.
    fn at(stage: Stage) -> Source {
        let export = Export::new(Job { target: id(b'b'), ..job(true) }, 1);
        let config = config("cluster-slot-migration-handoff-max-lag-bytes 0");
        let mut it =
            Source { export, cluster: starting(b'a'), config, cores: FanOut::new(1), out: Outgoing::default() };
        let steps: [fn(&mut Source) -> ExportResult; 8] = [
            |it| {
                it.export.connect(LinkId(1));
                it.export.establish(None, &mut it.out);
                Ok(None)
            },
            |it| it.receive(b"$12\r\nmaxmemory:99\r\n+OK\r\n"),
            Source::advance,
            |it| {
                it.export.on_cut(1, &mut it.out);
                it.chunk(0, 1, Progress::Complete)
            },
            |it| it.receive(&syncslots(&[b"REQUEST-PAUSE"])).and(it.resume(ExportStep::Offered, 0)),
            Source::advance,
            |it| it.resume(ExportStep::Drained, 0),
            |it| {
                assert_eq!(it.receive(&syncslots(&[b"REQUEST-FAILOVER"])), Ok(Some(ExportEvent::FailoverRequested)));
                it.cluster.offer(&it.export.job.slots, id(b'b'), now())?;
                it.export.grant(&mut it.cluster, &mut it.out)
            },
        ];
        for step in steps {
            if it.export.stage() < stage {
                step(&mut it).unwrap();
            }
        }
        assert_eq!(it.export.stage(), stage);
        Source { out: Outgoing::default(), ..it }
    }

    fn receive(&mut self, bytes: &[u8]) -> ExportResult {
        self.export.receive(bytes);
        self.export.poll(&mut self.out)
    }

    fn advance(&mut self) -> ExportResult {
        self.export.advance(&self.cluster, &self.config, true, true, &mut self.cores, &mut self.out)
    }

    fn resume(&mut self, step: ExportStep, sum: u64) -> ExportResult {
        self.export.resume(self.export.number(), step, sum, &mut self.out)
    }

    /// Delivers a chunk of the snapshot that started `age` exports ago.
    fn chunk(&mut self, age: u64, size: usize, progress: Progress) -> ExportResult {
        let number = self.export.number() - age;
        let part =
            SnapshotPart { number, core: CoreId(0), bytes: vec![b's'; size], checksum: 0, step: progress.into() };
        self.export.push_chunk(part, &mut self.out)
    }

    fn change(&mut self, size: usize) -> ExportResult {
        self.export.record(vec![(Db(0), Some(vec![b'c'; size]))], &self.config, &mut self.out)
    }
}

/// Returns an export from `a` to `b` in `stage`, and the control plane of `a`.
pub(super) fn export_at(stage: Stage) -> (Export, Cluster) {
    let Source { export, cluster, .. } = Source::at(stage);
    (export, cluster)
}

#[test]
fn replies_of_the_target() {
    let it = &mut Source::at(Stage::Establishing(2));
    assert_eq!(it.receive(b"$99999\r\n"), Ok(None));
    assert!(it.receive(&vec![b'x'; 70_000]).is_err());
    let it = &mut Source::at(Stage::Replicating);
    assert_eq!(it.receive(&syncslots(&[b"ACK"])), Ok(None));
    assert_eq!(it.receive(b"-ERR it's full\r\n"), Err("the target refuses: ERR it's full".into()));
}

#[test]
fn slots_must_fit_the_target() {
    let it = &mut Source::at(Stage::WaitingToSnapshot);
    it.advance().unwrap();
    assert_eq!(it.out.messages.len(), 1);
    assert_eq!([99, 100].map(|size| it.resume(ExportStep::Measured, size).is_ok()), [true, false]);
}

#[test]
fn the_snapshot_follows_the_cut_and_precedes_the_changes() {
    let it = &mut Source::at(Stage::Snapshotting);
    it.change(1).and(it.chunk(1, 0, Progress::Lost)).and(it.chunk(0, 1, Progress::More)).unwrap();
    assert_eq!(sent(&mut it.out), "");
    it.export.on_cut(1, &mut it.out);
    it.change(2).and(it.chunk(0, EXPORT_WINDOW, Progress::More)).and(it.chunk(0, 1, Progress::Complete)).unwrap();
    assert_eq!(sent(&mut it.out).len(), EXPORT_WINDOW + 1);
    assert_eq!(it.export.on_sent(usize::MAX, &mut it.out), Ok(Some(ExportEvent::SnapshotSent)));
    assert!(sent(&mut it.out).ends_with("SNAPSHOT-EOF\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\ncc"));
    assert_eq!((it.change(1), it.chunk(0, 0, Progress::Lost)), (Ok(None), Ok(None)));
    assert_eq!(it.export.job.state, "replicating");
}

#[test]
fn a_spooled_snapshot_counts_as_sent_when_the_target_has_it() {
    let it = &mut Source::at(Stage::Snapshotting);
    it.export.on_cut(1, &mut it.out);
    it.export.set_spooled(1);
    assert_eq!(it.chunk(0, 1, Progress::Complete), Ok(None));
    it.receive(&syncslots(&[b"REQUEST-PAUSE"])).unwrap();
    assert_eq!(it.change(1), Ok(Some(ExportEvent::SnapshotSent)));
}

#[test]
fn an_unconfirmed_offer_pauses_nothing_and_expires() {
    let began = now();
    let it = &mut Source { cluster: starting(b'b'), ..Source::at(Stage::WaitingToPause) };
    it.cluster.offer(&slots(&[10000]), id(b'a'), now()).unwrap();
    assert_eq!(it.export.is_offer_confirmed(&it.cluster, began), Ok(false));
    assert!(it.export.is_offer_confirmed(&it.cluster, at(now().mono_ms + CONFIRMED_WITHIN_MS + 1)).is_err());
    _ = it.advance();
    assert_eq!(it.export.stage(), Stage::WaitingToPause);
}

#[test]
fn limits_of_the_lag() {
    let it = &mut Source::at(Stage::WaitingToPause);
    it.config.load_text(b"client-output-buffer-limit replica 0 0 0").unwrap();
    it.change(100_000).and(it.advance()).unwrap();
    assert_eq!(it.export.stage(), Stage::WaitingToPause);
    it.config = config("slot-migration-max-failover-repl-bytes -1\nclient-output-buffer-limit replica 9 0 0");
    it.advance().unwrap();
    assert_eq!(it.export.stage(), Stage::Pausing);
    assert!(it.change(10).is_err());
}

#[test]
fn a_paused_export_sends_no_changes_and_ends_its_pause() {
    let it = &mut Source::at(Stage::Paused);
    it.change(1).unwrap();
    assert_eq!(sent(&mut it.out), "");
    std::thread::sleep(std::time::Duration::from_millis(2));
    assert!(it.export.tick(0, 1000, 0, &mut it.out).is_err());
    for stage in [Stage::Snapshotting, Stage::Paused] {
        let mut it = Source::at(stage);
        it.export.close(&mut it.cores, &mut it.out);
        assert_eq!(it.out.messages.len(), 1);
        let migrations = SlotMigrations { exports: [it.export].into(), ..Default::default() };
        assert_eq!(migrations.unsent_export().is_none(), stage == Stage::Paused);
    }
}

#[test]
fn only_a_grant_outlasts_a_silent_target() {
    for (stage, heartbeats) in [(Stage::Establishing(2), 0), (Stage::Replicating, 1), (Stage::Granted, 0)] {
        let it = &mut Source::at(stage);
        let survives = (10..20).all(|tick| it.export.tick(tick * 100, 500, u64::MAX, &mut it.out).is_ok());
        assert_eq!([survives, it.export.on_disconnect("").is_ok()], [stage == Stage::Granted; 2]);
        assert_eq!(sent(&mut it.out).matches("ACK").count(), heartbeats);
    }
}

#[test]
fn only_keyed_commands_on_the_slots_are_exported() {
    let log = ["SET b 1", "SET a 1", "SET b", "SPUBLISH b 1"].map(|line| encode(&words(line)));
    assert_eq!(filter(registry(), &slots(&[3300]), &log.concat()).as_ref(), Some(&log[0]));
}
