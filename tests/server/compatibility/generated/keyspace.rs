//! Differential tests of the commands that read or write data. Generates scenarios, runs them on each topology, and shrinks the
//! first failure to a small example.

use super::call::Call;
use super::grammar::Command;
use super::rig::{Rig, Step, Topology};
use super::samples::Keys;
use super::server::Mode;
use super::{Target, differences, is_selected, normalize, seeds, targets, uses_data};
use coreslot::base::random::Random;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The number of scenarios between checks of the replica and the AOF.
const BATCH: usize = 60;
const MAX_FAILURES: usize = 40;
const SHRINK_TIME: Duration = Duration::from_secs(20);

#[test]
fn standalone_with_one_core() {
    check(Topology::Standalone, 1);
}

#[test]
fn standalone_with_three_cores() {
    check(Topology::Standalone, 3);
}

#[test]
fn cluster_with_one_core() {
    check(Topology::Cluster, 1);
}

#[test]
fn cluster_with_three_cores() {
    check(Topology::Cluster, 3);
}

#[test]
fn proxy_with_one_core() {
    check(Topology::Proxy, 1);
}

#[test]
fn proxy_with_three_cores() {
    check(Topology::Proxy, 3);
}

fn check(topology: Topology, cores: usize) {
    let rig = Rig::start(topology, cores);
    let targets = targets(&rig.grammars(), uses_data);
    let selected: Vec<Target> = targets.iter().filter(|(command, _)| is_selected(command)).cloned().collect();
    let mut runner = Runner { topology, cores, rig: Some(rig), generated: 0, confirmed: 0, succeeded: 0 };
    let mut failures = BTreeMap::new();
    for seed in seeds() {
        let random = Random::new(seed * 16 + topology as u64 * 4 + cores as u64);
        let mut planner = Planner { topology, targets: &targets, random };
        // A command without key arguments, such as FLUSHALL, accesses the whole keyspace, so it gets its own batch.
        let groups = selected.chunk_by(|(one, _), (other, _)| one.has_keys && other.has_keys || one.name == other.name);
        for batch in groups.flat_map(|group| group.chunks(BATCH)) {
            let steps: Vec<Step> = batch.iter().flat_map(|target| planner.scenario(target)).collect();
            let blocking = batch.iter().filter(|(command, _)| command.blocks);
            let plans = [steps].into_iter().chain(blocking.map(|target| planner.blocking_scenarios(target)));
            for failure in plans.flat_map(|steps| runner.run(&steps)) {
                failures.entry(failure.title.clone()).or_insert_with(|| {
                    eprintln!("GENERATED_SEED={seed}: {}", failure.report);
                    failure
                });
            }
        }
        let Runner { generated, confirmed, succeeded, .. } = runner;
        println!(
            "seed {seed}: {generated} commands so far, {confirmed} confirmed, {succeeded} of them without an error"
        );
        if failures.len() >= MAX_FAILURES {
            break;
        }
    }
    let count = failures.len();
    if let Some((_, first)) = failures.pop_first() {
        let Failure { steps, report, .. } = runner.shrink(first);
        let steps: Vec<String> = steps.iter().map(|step| format!("{step:?}")).collect();
        panic!("{count} differences, listed above. The first, shrunk:\n{}\n{report}", steps.join("\n"));
    }
    assert!(runner.confirmed * 100 > runner.generated * 95, "too few commands were compared");
    assert!(runner.succeeded * 2 > runner.generated, "too few commands were valid");
}

pub struct Planner<'a> {
    pub topology: Topology,
    pub targets: &'a [Target],
    pub random: Random,
}

impl Planner<'_> {
    /// Plans a fixture followed by three calls in varying order: a valid call of `command` with the option `token`, a mutated
    /// call of `command`, and a call of a related command.
    pub fn scenario(&mut self, (command, token): &Target) -> Vec<Step> {
        let one_slot = self.topology != Topology::Standalone && self.random.index(20) > 0;
        let keys = Keys::new(&mut self.random, one_slot);
        let mut steps = vec![Step::Fixture(keys.fixture(command, &mut self.random))];
        let mutations = 1 + self.random.index(4) / 3;
        let mut calls = [
            Call::generate(command, token.as_deref(), 0, &keys, &mut self.random),
            Call::generate(command, None, mutations, &keys, &mut self.random),
            self.related(command, &keys),
        ];
        calls.rotate_left(self.random.index(3));
        // If several entries were delivered in the same millisecond, CLAIM takes them in an unspecified order. Fixtures have no
        // such entries, but other calls could create them, so run at most one call with CLAIM, directly after the fixture.
        let claim = calls.iter().find(|call| call.has("CLAIM")).cloned();
        for call in claim.into_iter().chain(calls.into_iter().filter(|call| !call.has("CLAIM"))) {
            let mode = match self.random.index(if call.may_stay_blocked() { 8 } else { 4 }) {
                _ if self.topology == Topology::Proxy && !call.command.has_keys => Mode::Direct,
                0 => Mode::Multi,
                1 if differences::runs_in_script(&call) => Mode::Script,
                1..4 => Mode::Direct,
                _ => Mode::Blocked(self.wakers(&call.command, &keys)),
            };
            steps.push(Step::Run { call, mode, resp3: self.random.index(2) == 0 });
        }
        steps
    }

    /// Plans blocking calls of `command` that cover each way to unblock it: every write command of its group, and the timeout.
    pub fn blocking_scenarios(&mut self, (command, token): &Target) -> Vec<Step> {
        let writes = self.targets.iter().map(|(other, _)| other);
        let writes = writes.filter(|other| other.group == command.group && other.writes && !other.blocks);
        let writes: BTreeMap<&str, &Rc<Command>> = writes.map(|write| (write.name.as_str(), write)).collect();
        let (random, mut steps) = (&mut self.random, Vec::new());
        for write in writes.into_values().map(Some).chain([None; 2]) {
            let keys = Keys::single(random);
            let call = (0..10_000)
                .map(|_| Call::generate(command, token.as_deref(), 0, &keys, random))
                .find(|call| call.timeout_ms().is_some() && call.may_stay_blocked() == write.is_some())
                .expect("a call with a timeout");
            let waker = write.map(|write| Call::generate(write, None, 0, &keys, random));
            let mode = Mode::Blocked(waker.into_iter().filter(|call| !normalize::has_random_effect(call)).collect());
            steps.push(Step::Fixture(keys.fixture(command, random)));
            steps.push(Step::Run { call, mode, resp3: random.index(2) == 0 });
        }
        steps
    }

    /// Returns a valid call of a command from the same group as `command` or, less often, from the `generic` group.
    fn related(&mut self, command: &Command, keys: &Keys) -> Call {
        let group = if self.random.index(8) == 0 || ["server", "cluster"].contains(&command.group.as_str()) {
            "generic"
        } else {
            &command.group
        };
        let commands = self.targets.iter().map(|(command, _)| command);
        let related: Vec<&Rc<Command>> = commands.filter(|other| other.group == group && other.has_keys).collect();
        Call::generate(related[self.random.index(related.len())], None, 0, keys, &mut self.random)
    }

    /// Returns a write that may wake a blocked command.
    fn wakers(&mut self, command: &Command, keys: &Keys) -> Vec<Call> {
        let is_suitable =
            |call: &Call| call.command.writes && !call.command.blocks && !normalize::has_random_effect(call);
        (0..1000).map(|_| self.related(command, keys)).filter(is_suitable).take(1).collect()
    }
}

struct Failure {
    /// The command names and the kind of difference. Shrinking accepts a simpler scenario only if it fails with the same title.
    title: String,
    report: String,
    /// The steps up to the one that failed.
    steps: Vec<Step>,
}

struct Runner {
    topology: Topology,
    cores: usize,
    /// The running servers. `None` after a crash or a hang, so that the next run starts new ones.
    rig: Option<Rig>,
    generated: usize,
    confirmed: usize,
    succeeded: usize,
}

impl Runner {
    /// Runs `steps` on empty servers.
    fn run(&mut self, steps: &[Step]) -> Vec<Failure> {
        let mut rig = self.rig.take().unwrap_or_else(|| Rig::start(self.topology, self.cores));
        let (mut reports, mut done) = (Vec::new(), 0);
        // A panic drops the rig, which prints the logs of its servers.
        let survivor = catch_unwind(AssertUnwindSafe(|| {
            rig.reset();
            for step in steps {
                self.generated += usize::from(matches!(step, Step::Run { .. }));
                match rig.run(step) {
                    Ok(reply) => {
                        self.confirmed += usize::from(reply.is_some());
                        self.succeeded += usize::from(reply.is_some_and(|reply| !reply.is_error()));
                    }
                    Err(report) => reports.push((done, report)),
                }
                done += 1;
            }
            reports.extend(rig.check_final_data().err().map(|report| (done, report)));
            rig
        }));
        self.rig = survivor.map_err(|_| reports.push((done, "a server crashed or hung".into()))).ok();
        let failure = |(index, report): (usize, String)| {
            let names: Vec<&str> = match steps.get(index) {
                Some(Step::Run { call, mode, .. }) => mode.wakers().iter().chain([call]).map(Call::name).collect(),
                _ => Vec::new(),
            };
            Failure {
                title: format!("{} {names:?}", report.lines().next().unwrap_or_default()),
                report: steps.get(index).map_or(report.clone(), |step| format!("{step:?}: {report}")),
                steps: steps.iter().take(index + 1).cloned().collect(),
            }
        };
        reports.into_iter().map(failure).collect()
    }

    /// Shrinks a failing scenario for as long as the failure still reproduces.
    fn shrink(&mut self, mut failure: Failure) -> Failure {
        let deadline = Instant::now() + SHRINK_TIME;
        loop {
            let smaller = simplifications(&failure.steps)
                .take_while(|_| Instant::now() < deadline)
                .find_map(|steps| self.run(&steps).into_iter().find(|other| other.title == failure.title));
            match smaller {
                Some(smaller) => failure = smaller,
                None => return failure,
            }
        }
    }
}

/// Yields simpler variants of `steps`: first with progressively smaller ranges removed, then with one step simplified.
fn simplifications(steps: &[Step]) -> impl Iterator<Item = Vec<Step>> {
    let lengths =
        std::iter::successors(Some(steps.len() / 2), |length| Some(length / 2)).take_while(|length| *length > 0);
    let shorter = lengths.flat_map(move |length| {
        (0..=steps.len() - length).step_by(length).map(move |at| [&steps[..at], &steps[at + length..]].concat())
    });
    let simpler = steps.iter().enumerate().flat_map(move |(at, step)| {
        simpler_steps(step).into_iter().map(move |step| [&steps[..at], &[step], &steps[at + 1..]].concat())
    });
    shorter.chain(simpler)
}

fn simpler_steps(step: &Step) -> Vec<Step> {
    let Step::Run { call, mode, resp3 } = step else { return Vec::new() };
    let mut simpler = Vec::new();
    if *resp3 || !matches!(mode, Mode::Direct) {
        simpler.push(Step::Run { call: call.clone(), mode: Mode::Direct, resp3: false });
    }
    for length in [2, 1] {
        for end in 2 + length..=call.args.len() {
            let mut call = call.clone();
            call.mutations = call.mutations.max(1);
            call.args.drain(end - length..end);
            simpler.extend(call.is_comparable().then(|| Step::Run { call, mode: mode.clone(), resp3: *resp3 }));
        }
    }
    simpler
}
