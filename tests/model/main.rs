//! A model of how one shard chooses its leader, checked exhaustively with stateright. It has no clocks, and makes its decisions
//! with the production functions in `coreslot_cluster::succession`. `docs/architecture.md` describes the protocol.
//!
//! `protocol.rs`, `voters.rs` and `membership.rs` have the steps, `safety.rs` and `search.rs` the properties, `runs.rs` the bounds, and `rules.rs`
//! the rules. To see the size of each run and the counterexample for each rule, add `-- --nocapture`.
//!
//! # Properties
//! A member is *ahead* if it has a later write, by epoch and then by time. A node that is down has what its files hold.
//! 1. **A node that is elected or resumes is behind no member** that it has not given up. The exceptions are listed below.
//! 2. **It has every confirmed write that such a member has.** Early failover and complete files are no exception to this. A write
//!    ceases to count once a leader has lacked it because all members that had it at the poll were given up. One fault never
//!    loses a confirmed write, however the membership changes.
//! 3. **No late claim displaces a leader.** When a primary resumes or confirms a write, no other node has a claim of its epoch or
//!    a higher one, announced or not, nor a majority of votes for one.
//! 4. **A takeover is not undone** by an election that is held before any voter hears of it, or after a majority has seen its
//!    claim. In between, its epoch can spread without its claim. An election may then outrank it and discard its writes.
//! 5. **The shard recovers.** From every state with a majority and a running copy that has data, one fixed, fair schedule leads to
//!    a single serving primary. The nodes that are down stay down, and no operator acts.
//!
//! Property 1 is judged at the poll, at the votes for a reachable primary, and at the second poll for the members that answer. An
//! invited replica is judged by its primary's poll. A member that follows another primary counts as silent. These are the only
//! exceptions:
//! - *Early failover.* A replica that has been in sync since it started may lack writes of its primary's own epoch, which came
//!   after that sync. They must be on a silent member, and in a strict shard on the primary.
//! - *Abandoned writes* are those that an earlier leader was allowed to lack, and those of a primary that had been replaced. They
//!   do not count on a member that an early failover passes over, or if a primary resumes without having restarted.
//! - *Complete files.* A primary with complete files, in a shard that is not strict, may lack abandoned writes on a silent member.
//! - A winner whose votes arrive after a later election is not judged by properties 1 and 2. By property 3, it confirms nothing.
//!
//! # Abstractions
//! - Any packet may be lost, and a claim may be late for ever. A poll, a tally or the votes of one election are collected at one
//!   instant. A suspended node is one that is cut off. `Detail` says what else the larger runs merge.
//! - A member or a rival can be given up at any time while it is down or cut off, and at no other.
//! - Timers expire in the right order. A lease ends before its promises, also if a voter restarts or is replaced. An invitation
//!   ends at the replica no later than at the primary, also if that restarts. An open vote expires for a manual failover only once
//!   its candidate has been heard or given up. A replica's clock for its primary's outage starts no later than the voters'.
//! - A replica that is in sync has all that its primary had when a sibling crashed well before it.
//! - A voter sees a primary as down exactly while it is down or cut off. One that reaches only a minority of its group says so.
//! - A change of voter is known to the old voter once the new one answers. A replaced voter that a majority has not heard of is a
//!   documented limit, which Valkey shares.
//! - A group has up to three copies and a witness. A node that has lost its disk stays down, and joins under another name. A copy
//!   counts as a member from the first lease on a list that has it, until the primary makes a list without it.
//! - In a cold start, two voters are unconfirmed throughout. Their own shards are not modelled.
//! - A manual failover compares no positions. With three faults, it can discard the writes of a rival that only voters gave up.
//! - Not modelled: `FORCE`, `cluster recover`, `cluster-startup-wait`, epochs that are taken without an election, folders that
//!   are restored or copied, and nodes of Redis, Valkey or earlier releases.

mod data;
mod membership;
mod protocol;
mod rules;
mod runs;
mod safety;
mod search;
mod state;
mod step;
mod voters;

use search::Coverage;
use state::Run;
use stateright::{Checker, HasDiscoveries, Model};

/// Searches until a property fails. Returns the number of states, and a description of each counterexample.
fn search(run: Run) -> (usize, Vec<String>) {
    let checker = run.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let mut counterexamples = Vec::new();
    for (property, path) in checker.discoveries() {
        // Sets are bit masks. The voters outside the shard are sorted after each step, so their numbers can change.
        let steps = path.into_actions().into_iter().map(|step| format!("\n    {step:?}"));
        counterexamples.push(format!("\"{property}\" fails after{}", String::from_iter(steps)));
    }
    (checker.unique_state_count(), counterexamples)
}

/// Checks a run, with the faults that `MODEL_FAULTS` allows if it is set.
fn check(mut run: Run) {
    if let Ok(faults) = std::env::var("MODEL_FAULTS") {
        run.budget.faults = faults.parse().expect("MODEL_FAULTS is a small number");
    }
    let (states, counterexamples) = search(run);
    assert!(counterexamples.is_empty(), "{run:?}\n{}", counterexamples.join("\n"));
    println!("{states} states");
    Coverage(run).checker().spawn_bfs().join().assert_properties();
}

/// Each of these runs is also a test with all rules, so the counterexample is due to the missing one.
#[test]
fn every_rule_is_needed() {
    let mut needless = Vec::new();
    for &(rule, run) in rules::RULES {
        let (_, counterexamples) = search(Run { without: Some(rule), ..run });
        match counterexamples.first() {
            Some(counterexample) => println!("Without {rule:?}, {counterexample}"),
            None => needless.push(rule),
        }
    }
    assert!(needless.is_empty(), "the model is clean without {needless:?}");
}
