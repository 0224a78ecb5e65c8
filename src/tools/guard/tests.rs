//! Tests of the guard's decisions.

use super::*;
use proptest::prelude::*;

const STATES: [State; 4] = [State::Empty, State::Stale, State::Behind, State::Complete];

fn holders(states: &[State]) -> Vec<Holder> {
    states.iter().map(|state| Holder { name: format!("{state:?}"), state: *state, progress: String::new() }).collect()
}

fn removal(staying: &[State], leaving: State, planned: usize) -> Step {
    let shard = Change { before: holders(&[staying, &[leaving]].concat()), after: holders(staying), planned };
    Step::Remove { node: "old".into(), has_slots: false, shard }
}

fn states() -> impl Strategy<Value = Vec<State>> {
    proptest::collection::vec(proptest::sample::select(&STATES[..]), 0..5)
}

proptest! {
    #[test]
    fn an_allowed_change_keeps_the_smaller_number_of_complete_copies(
        before in states(), after in states(), planned in 0..5_usize,
    ) {
        let count = |states: &[State], least| states.iter().filter(|state| **state >= least).count();
        let needed = count(&before, State::Behind).min(planned.max(after.len()).max(1));
        let verdict = decide(&Step::MoveSlots(Change { before: holders(&before), after: holders(&after), planned }));
        if count(&after, State::Complete) < needed {
            prop_assert_ne!(verdict, Verdict::Allow);
        } else if count(&after, State::Complete) >= planned.max(after.len()).max(1) {
            prop_assert_eq!(verdict, Verdict::Allow);
        }
    }
}

#[test]
fn no_copy_goes_while_a_worse_one_stays() {
    for leaving in STATES {
        for staying in STATES {
            let is_safe = staying == State::Complete || leaving < State::Behind && staying >= leaving;
            let verdict = decide(&removal(&[State::Complete, staying], leaving, 2));
            // A replica that is merely behind is awaited even for the sake of a worse one, which takes one round trip.
            let is_allowed = is_safe && staying != State::Behind;
            assert_eq!(verdict == Verdict::Allow, is_allowed, "{leaving:?} for {staying:?}: {verdict:?}");
        }
    }
}

#[test]
fn force_overrides_a_risk_but_no_refusal_or_failed_look() {
    let partial = || Ok(Step::SkipRestore { unfinished: Some("backup".into()) });
    assert!(permit(false, partial).is_err_and(|error| error.contains("--force")));
    assert!(permit(true, partial).is_ok());
    assert!(permit(true, || Ok(removal(&[State::Complete], State::Complete, 2))).is_err());
    let mut looks = [Ok(removal(&[State::Complete, State::Empty], State::Complete, 2)), Err("lost".into())].into_iter();
    assert!(permit(true, || looks.next().unwrap()).is_err_and(|error| error == "lost"));
}

#[test]
fn a_step_is_permitted_once_it_has_become_safe() {
    let mut looks = STATES.into_iter();
    let permitted = permit(false, || Ok(removal(&[State::Complete, looks.next().unwrap()], State::Behind, 2)));
    assert!(permitted.is_ok() && looks.next().is_none());
}

#[test]
fn every_unsafe_fact_stops_its_step() {
    let restart = |is_primary, other, unmet: &[&'static str]| Step::Restart {
        node: "node".into(),
        is_primary,
        others: holders(&[other]),
        unmet: unmet.into(),
    };
    let safe = [
        restart(false, State::Complete, &[]),
        Step::Demote { heir: holders(&[State::Complete]).remove(0) },
        Step::StopBroken { is_running: false, served: 0 },
        Step::StopBroken { is_running: true, served: SLOTS },
        Step::Shrink { served: SLOTS, outsiders: 0 },
        Step::Abandon { signs: Vec::new() },
        Step::SkipRestore { unfinished: None },
        Step::Prune { is_newer_complete: true, is_restoring: false },
        Step::Erase { is_source: false, is_written: false },
    ];
    for step in safe {
        assert_eq!(decide(&step), Verdict::Allow, "{step:?}");
    }
    let unsafe_steps = [
        Step::Remove { node: "node".into(), has_slots: true, shard: Change::default() },
        restart(true, State::Complete, &[]),
        restart(false, State::Stale, &[]),
        restart(false, State::Complete, &["ack-policy"]),
        Step::Demote { heir: holders(&[State::Behind]).remove(0) },
        Step::StopBroken { is_running: true, served: SLOTS - 1 },
        Step::Shrink { served: SLOTS - 1, outsiders: 0 },
        Step::Shrink { served: SLOTS, outsiders: 1 },
        Step::Abandon { signs: vec!["it answers".into()] },
        Step::Prune { is_newer_complete: false, is_restoring: false },
        Step::Prune { is_newer_complete: true, is_restoring: true },
        Step::Erase { is_source: true, is_written: false },
        Step::Erase { is_source: false, is_written: true },
    ];
    for step in unsafe_steps {
        assert_ne!(decide(&step), Verdict::Allow, "{step:?}");
    }
}
