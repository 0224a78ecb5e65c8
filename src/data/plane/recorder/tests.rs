//! The recorder with scripted times.

use super::*;
use crate::holds::board::Source;

const MS: u64 = 1_000_000;
const ALL: Range<u64> = 0..u64::MAX;

fn causes(recorder: &Recorder) -> Vec<(&'static str, u64)> {
    recorder.stalls(&ALL, 100).1.iter().map(|it| (it.cause.name(), it.length() / MS)).collect()
}

fn observe(recorder: &Recorder, core: usize, cause: Cause, ms: Range<u64>) {
    let mut probe = Probe::new(|| 0);
    probe.note(cause, None, ms.end * MS, (ms.end - ms.start) * MS);
    probe.report(recorder, core, [0; 3]);
}

#[test]
fn symptoms_merge_into_their_cause_in_any_order() {
    let mut seen = [Cause::Command, Cause::Busy, Cause::of(Source::ShardLock).unwrap(), Cause::Queueing];
    for _ in 0..seen.len() {
        let recorder = Recorder::default();
        seen.rotate_left(1);
        seen.iter().enumerate().for_each(|(core, cause)| observe(&recorder, core, *cause, 100..400));
        observe(&recorder, 0, Cause::Busy, 500..519);
        assert_eq!(causes(&recorder), [("slow_command", 300)]);
        assert_eq!(recorder.stalls(&ALL, 9).1[0].detail(), "3 cores, with shard_lock");
    }
}

#[test]
fn evidence_explains_only_what_it_can_cause_and_covers() {
    for (evidence, seen, end, expected) in [
        (Cause::Fsync, Cause::OffCpu, 400, "slow_fsync"),
        (Cause::Fsync, Cause::of(Source::Commit).unwrap(), 400, "slow_fsync"),
        (Cause::Fsync, Cause::Command, 400, "slow_command"),
        (Cause::Paused, Cause::Command, 400, "process_paused"),
        (Cause::Paused, Cause::OffCpu, 200, "off_cpu"),
        (Cause::Throttling, Cause::Queueing, 400, "cpu_throttling"),
    ] {
        let [early, late] = <[Recorder; 2]>::default();
        early.add_evidence(evidence, 0..end * MS);
        assert_eq!(causes(&early), []);
        [&early, &late].into_iter().for_each(|recorder| observe(recorder, 0, seen, 100..400));
        late.add_evidence(evidence, 0..end * MS);
        assert_eq!([causes(&early), causes(&late)], [[(expected, 300)]; 2]);
    }
}

#[test]
fn a_storm_does_not_displace_a_stall_within_a_day() {
    let recorder = Recorder::default();
    observe(&recorder, 0, Cause::Command, 0..900);
    for second in 1..KEPT_SECONDS + 100 {
        observe(&recorder, 0, Cause::Busy, second * 1000..second * 1000 + 30);
        recorder.sample(second * SECOND, second * 1024);
        if second == KEPT_SECONDS - 1 {
            assert_eq!(
                (recorder.stalls(&ALL, 2).0, causes(&recorder).pop()),
                (KEPT_SECONDS, Some(("slow_command", 900)))
            );
        }
    }
    assert!(causes(&recorder).iter().all(|(name, _)| *name == "busy_core"));
    assert_eq!(recorder.samples(&ALL, 1).len() as u64, KEPT_SECONDS);
    let hour = recorder.samples(&(3600 * SECOND..7200 * SECOND), 1800);
    assert_eq!(Vec::from_iter(hour.iter().map(|it| (it.second, it.values[4]))), [(3600, 5399), (5400, 7199)]);
}

#[test]
fn latency_includes_the_wait_for_a_busy_core_but_not_blocking() {
    let (recorder, mut probe, mut waits) = (Recorder::default(), Probe::new(|| 0), [Wait::default(); 3]);
    probe.end_turn(SECOND, 10 * MS);
    probe.begin_turn(SECOND, u64::MAX);
    waits.iter_mut().for_each(|wait| probe.received(wait, false));
    waits[2].cancel();
    waits.iter_mut().zip([1, 10, 900]).for_each(|(wait, ms)| probe.answered(wait, false, SECOND + ms * MS));
    probe.report(&recorder, 0, [3, 2, 4096]);
    recorder.sample(2 * SECOND, 0);
    assert_eq!(recorder.samples(&ALL, 1)[0].values, [3, 0, 2, 4, 0, 0, 6292, 15_000, 15_000]);
}

#[test]
fn input_that_waited_through_a_pause_counts_from_its_middle() {
    let (recorder, mut probe, mut wait) = (Recorder::default(), Probe::new(|| 0), Wait::default());
    for due in [SECOND, 4 * SECOND] {
        probe.end_turn(due.min(3 * SECOND), 0);
        probe.begin_turn(3 * SECOND, due);
    }
    probe.received(&mut wait, false);
    probe.answered(&mut wait, false, 3 * SECOND);
    probe.report(&recorder, 0, [0; 3]);
    recorder.sample(4 * SECOND, 0);
    assert_eq!((recorder.samples(&ALL, 1)[0].values[8], causes(&recorder)), (1_000_000, vec![("off_cpu", 2000)]));
}
