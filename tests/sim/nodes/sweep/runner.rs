//! The sweep's tests. They run each scenario and setup in a child process, and group the failures by kind.

use super::explorer::{Sample, Search};
use super::fault::FAULTS;
use super::scenario::{SCENARIOS, Scenario};
use super::setup::{SETUPS, Setup};
use super::verdict::{self, ALLOWED, COUNTED, FAILED, LISTED, PASSED};
use crate::nodes::runner::cpu_seconds;
use crate::number;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The name of the test that a child process runs.
const TEST: &str = "nodes::sweep::runner::every_fault_at_every_step";
/// The fixed part runs each scenario in each setup, and one in this many of their cases.
const FIXED_SAMPLE: u64 = 4000;
/// The default sample of each pass of a run with a time budget, for single faults and for the first faults of pairs.
const TIMED_SAMPLES: [u64; 2] = [100, 500];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the names that a variable selects. Each of its comma-separated patterns is a name, or else a part of names.
fn select(variable: &str, names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let names: Vec<_> = names.collect();
    let patterns = std::env::var(variable).unwrap_or_default();
    let matches =
        |name: &str, pattern: &str| if names.contains(&pattern) { name == pattern } else { name.contains(pattern) };
    for pattern in patterns.split(',') {
        assert!(
            names.iter().any(|name| matches(name, pattern)),
            "{variable} has {pattern}: choose from {}",
            names.join(", ")
        );
    }
    names.iter().copied().filter(|name| patterns.split(',').any(|pattern| matches(name, pattern))).collect()
}

fn select_faults(variable: &str) -> Vec<&'static str> {
    let names = FAULTS.iter().map(|fault| fault.name);
    if std::env::var(variable).is_ok_and(|value| value == "all") { names.collect() } else { select(variable, names) }
}

fn has_pairs() -> bool {
    std::env::var_os("SWEEP_PAIRS").is_some()
}

/// Splits `scenario/setup/rest`.
fn parse(case: &str) -> (&'static Scenario, &'static Setup, &str) {
    let mut parts = case.splitn(3, '/');
    let scenario = parts.next().and_then(|name| SCENARIOS.iter().find(|it| it.name == name));
    let setup = parts.next().and_then(|name| SETUPS.iter().find(|it| it.name == name));
    let (scenario, setup) = scenario.zip(setup).expect("a case such as manual-failover/always-1/7:kill-quick:0");
    (scenario, setup, parts.next().unwrap_or_default())
}

fn child(variable: &str, value: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", TEST, "--nocapture"]).env(variable, value).stdout(Stdio::piped());
    command
}

/// The work of one child process. Its cases have the same setup and shape.
struct Job {
    /// `census`, `cases`, or the `part/parts` of a sample.
    search: String,
    /// Each is a whole case, or just `scenario/setup/`.
    cases: Vec<String>,
}

impl Job {
    fn spawn(&self, variables: &[(&str, &str)]) -> Child {
        let mut command = child("SWEEP_JOB", &self.search);
        let mut child = command.envs(variables.iter().copied()).stdin(Stdio::piped()).spawn().expect("a child process");
        child.stdin.take().unwrap().write_all(self.cases.join("\n").as_bytes()).expect("the child reads its cases");
        child
    }

    /// The child's side of [`Job::spawn`].
    fn simulate(search: &str) -> ! {
        let cases: BTreeSet<_> = std::io::stdin().lines().map(Result::unwrap).collect();
        let mut scenarios: Vec<_> = cases.iter().map(|case| parse(case).0).collect();
        scenarios.dedup_by_key(|scenario| scenario.name);
        let setup = parse(cases.first().expect("a job has a case")).1;
        let faults = select_faults("SWEEP_FAULTS");
        let search = match search.split_once('/') {
            Some((part, parts)) => {
                let second_faults = if has_pairs() { select_faults("SWEEP_PAIRS") } else { Vec::new() };
                let (part, parts) = (part.parse().unwrap(), parts.parse().unwrap());
                Search::Sample(Sample { parts, part, faults, second_faults })
            }
            None if search == "census" => Search::Census(faults),
            None => Search::Cases(cases),
        };
        super::simulate(scenarios, setup, search)
    }

    /// `report` gets each line, and returns whether to go on.
    fn run(&self, mut report: impl FnMut(&str) -> bool) {
        let mut child = self.spawn(&[]);
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
        let is_complete = lines.all(|line| report(&line));
        if !is_complete {
            child.kill().unwrap();
        }
        let status = child.wait().unwrap();
        if is_complete && !status.success() {
            report(verdict::failure(&self.cases[0], "the cluster does not form", &status.to_string()).trim());
        }
    }
}

/// Returns the selected `scenario/setup/`, in groups that one job can run. Every prefix of the list is well spread.
fn groups() -> Vec<Vec<String>> {
    let scenarios = select("SWEEP_SCENARIOS", SCENARIOS.iter().map(|it| it.name));
    let setups = select("SWEEP_SETUPS", SETUPS.iter().map(|it| it.name));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for setup in SETUPS.iter().filter(|it| setups.contains(&it.name)) {
        for scenario in SCENARIOS.iter().filter(|it| scenarios.contains(&it.name) && it.runs_in(setup)) {
            let order = xxh3_64_with_seed(setup.name.as_bytes(), scenario.shape as u64);
            groups.entry(order).or_default().push(format!("{}/{}/", scenario.name, setup.name));
        }
    }
    groups.into_values().collect()
}

#[derive(Default)]
struct Summary {
    /// The number of cases with no, one and two faults.
    cases: [u64; 3],
    /// The number of single faults of each scenario and setup.
    sizes: BTreeMap<String, u64>,
    allowed: BTreeMap<String, u64>,
    /// The seed of a reduced sweep, and for each key the rank and the name of the case that represents it.
    seed: u64,
    representatives: HashMap<String, (u64, String)>,
    /// The file that gets the name of each case that passes.
    journal: Option<File>,
    /// For each kind of failure, the cases and their details.
    failures: BTreeMap<String, BTreeMap<String, String>>,
}

impl Summary {
    fn add(&mut self, line: &str) {
        let faults = |case: &str| case.matches(':').count() / 2;
        match line.split('\t').collect::<Vec<_>>()[..] {
            [PASSED, case, ..] => {
                self.cases[faults(case)] += 1;
                if let Some(journal) = &mut self.journal {
                    journal.write_all(format!("{case}\n").as_bytes()).expect("SWEEP_JOURNAL is writable");
                }
            }
            [LISTED, case, key] => {
                let rival = (xxh3_64_with_seed(case.as_bytes(), self.seed), case.to_owned());
                if self.representatives.get(key).is_none_or(|best| rival < *best) {
                    self.representatives.insert(key.into(), rival);
                }
            }
            [FAILED, case, kind, details] => {
                println!("{line}");
                self.cases[faults(case)] += 1;
                self.failures.entry(kind.into()).or_default().insert(case.into(), details.into());
            }
            [ALLOWED, row] => *self.allowed.entry(row.into()).or_default() += 1,
            [COUNTED, base, count] => _ = self.sizes.insert(base.into(), count.parse().expect("a count")),
            _ => {}
        }
    }

    fn failed(&self) -> u64 {
        self.failures.values().map(|cases| cases.len() as u64).sum()
    }

    fn line(&self, elapsed: Duration) -> String {
        let [runs, singles, pairs] = self.cases;
        format!(
            "{runs} scenario runs, {singles} of {} single faults and {pairs} pairs in {elapsed:.0?} ({} CPU-seconds), {} failed",
            self.sizes.values().sum::<u64>().max(singles),
            cpu_seconds(),
            self.failed()
        )
    }

    fn print_groups(&self) {
        for (row, count) in &self.allowed {
            println!("{count:>7} cases lost writes as allowed: {row}");
        }
        for (kind, cases) in &self.failures {
            println!("\n{} cases: {kind}", cases.len());
            for scenario in SCENARIOS {
                let cases = cases.iter().filter(|(case, _)| case.split('/').next() == Some(scenario.name));
                let Some((case, details)) = cases.clone().min_by_key(|(case, _)| case.matches(':').count()) else {
                    continue;
                };
                let faults: BTreeSet<_> =
                    cases.clone().flat_map(|(case, _)| case.split(':').skip(1).step_by(2)).collect();
                println!("  {} in {}, with {faults:?}. One has: {details}", cases.count(), scenario.name);
                println!("    SWEEP_CASE={case} cargo test --profile sim --test sim every_fault");
            }
        }
    }
}

/// Runs jobs on all CPUs, until the time budget or the failures allowed are used up.
fn run_jobs(jobs: impl Iterator<Item = Job> + Send, summary: &mut Summary, began: Instant) {
    let jobs = Mutex::new(jobs);
    let state = Mutex::new((summary, Instant::now()));
    let budget = number("SWEEP_SECONDS").map(Duration::from_secs);
    let max_failures = number("SWEEP_MAX_FAILURES").unwrap_or(u64::MAX);
    let report = |line: &str| {
        let (summary, reported) = &mut *state.lock().unwrap();
        summary.add(line);
        if reported.elapsed() > PROGRESS_INTERVAL {
            *reported = Instant::now();
            println!("{}", summary.line(began.elapsed()));
        }
        summary.failed() < max_failures && budget.is_none_or(|budget| began.elapsed() < budget)
    };
    let next_job = || jobs.lock().unwrap().next().filter(|_| report(""));
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
    std::thread::scope(|scope| {
        for _ in 0..number("SWEEP_CPUS").unwrap_or(cpus).max(1) {
            scope.spawn(|| {
                while let Some(job) = next_job() {
                    job.run(report);
                }
            });
        }
    });
}

/// Runs the samples that the variables select, or else the fixed part.
fn run_samples(summary: &mut Summary, began: Instant) {
    let selectors = ["SCENARIOS", "SETUPS", "FAULTS", "PAIRS", "SAMPLE", "SECONDS"];
    let is_fixed = selectors.iter().all(|name| std::env::var_os(format!("SWEEP_{name}")).is_none());
    let budget = number("SWEEP_SECONDS");
    let parts = number("SWEEP_SAMPLE")
        .or(is_fixed.then_some(FIXED_SAMPLE))
        .or(budget.map(|_| TIMED_SAMPLES[usize::from(has_pairs())]));
    let parts = parts.unwrap_or(1).max(1);
    let passes = budget.map_or(1, |_| if has_pairs() { usize::MAX } else { parts as usize });
    let groups = groups();
    assert!(!groups.is_empty(), "the selected scenarios do not run in the selected setups");
    let pass = |part| groups.iter().map(move |bases| Job { search: format!("{part}/{parts}"), cases: bases.clone() });
    run_jobs((number("SWEEP_FIRST").unwrap_or(0)..).take(passes).flat_map(pass), summary, began);
}

/// Runs one case of each key. A census of the scenarios without faults finds the keys first.
fn run_reduced(summary: &mut Summary, began: Instant) {
    let groups = groups();
    run_jobs(groups.iter().map(|bases| Job { search: "census".into(), cases: bases.clone() }), summary, began);
    let mut cases: BTreeSet<_> = summary.representatives.drain().map(|(_, (_, case))| case).collect();
    let keys = cases.len();
    if let Ok(shard) = std::env::var("SWEEP_SHARD") {
        let numbers = shard.split_once('/').and_then(|(one, all)| one.parse().ok().zip(all.parse().ok()));
        let (one, all): (usize, usize) =
            numbers.filter(|(one, all)| (1..=*all).contains(one)).expect("SWEEP_SHARD is a part such as 1/4");
        cases = cases.into_iter().skip(one - 1).step_by(all).collect();
    }
    if let Ok(path) = std::env::var("SWEEP_JOURNAL") {
        let journal = File::options().read(true).append(true).create(true).open(path).expect("SWEEP_JOURNAL opens");
        for case in BufReader::new(&journal).lines().map_while(Result::ok) {
            cases.remove(&case);
        }
        summary.journal = Some(journal);
    }
    println!("{keys} keys, of which {} are to run", cases.len());
    let jobs = groups.iter().map(|bases| {
        let is_of_group = |case: &&String| bases.iter().any(|base| case.starts_with(base));
        Job { search: "cases".into(), cases: cases.iter().filter(is_of_group).cloned().collect() }
    });
    run_jobs(jobs.filter(|job| !job.cases.is_empty()), summary, began);
    println!("{} of these cases are left", cases.len() as u64 - summary.cases[1].min(cases.len() as u64));
}

/// Replays one case (`SWEEP_CASE`), runs the reduced sweep (`SWEEP_REDUCED`), or runs samples.
#[test]
fn every_fault_at_every_step() {
    if let Ok(case) = std::env::var("SWEEP_CASE") {
        let (scenario, setup, injections) = parse(&case);
        let injections = injections.split_terminator('+').map(str::to_owned).collect();
        super::simulate(vec![scenario], setup, Search::Replay(injections));
    }
    if let Ok(search) = std::env::var("SWEEP_JOB") {
        Job::simulate(&search);
    }
    let began = Instant::now();
    let mut summary = Summary::default();
    if let Some(seed) = number("SWEEP_REDUCED") {
        assert!(!has_pairs(), "the reduced sweep has only single faults: unset SWEEP_PAIRS");
        summary.seed = seed;
        run_reduced(&mut summary, began);
    } else {
        run_samples(&mut summary, began);
    }
    summary.print_groups();
    println!("\n{}", summary.line(began.elapsed()));
    assert!(summary.failures.is_empty(), "{} cases failed. The commands above replay them.", summary.failed());
}

/// Replays a case, asserts that it passes, and returns its trace.
fn replay(case: &str) -> String {
    let trace = String::from_utf8(child("SWEEP_CASE", case).output().unwrap().stdout).unwrap();
    let verdict = trace.lines().last().unwrap_or_default();
    assert!(verdict.starts_with(PASSED), "{verdict}");
    trace
}

#[test]
fn a_replay_repeats_a_forked_case() {
    let cases = vec!["manual-failover/always-1/".into()];
    let mut job = Job { search: "0/1".into(), cases }.spawn(&[("SWEEP_FAULTS", "kill-quick"), ("SWEEP_PAIRS", "all")]);
    let mut lines = BufReader::new(job.stdout.take().unwrap()).lines().map(Result::unwrap);
    let forked = lines.find(|line| line.starts_with(PASSED) && line.contains('+')).expect("a pair passes");
    job.kill().unwrap();
    job.wait().unwrap();
    let trace = replay(forked.split('\t').nth(1).unwrap());
    assert_eq!(trace.lines().last(), Some(&*forked), "forking or tracing changes the run");
}

/// A restarted primary gives up a replica whose disk is full. The disk recovers before the primary serves.
#[test]
fn a_loss_is_judged_by_the_faults_when_the_primary_decided() {
    let case = "timed-out-failover/group-everysec-1-strict/2:disk-full:3";
    let trace = replay(case);
    let is_given_up = |line: &str| line.starts_with(ALLOWED) && line.contains("is given up");
    assert!(trace.lines().any(is_given_up), "{case} no longer gives up its replica: choose a step that does");
}

/// A survivor takes over with a full disk, and reads the claim of a node that the others have elected in an older epoch.
#[test]
fn a_takeover_that_is_saved_late_outranks_the_abandoned_nodes() {
    let case = "recover-primary/group-snapshots-1/3:disk-full:0";
    let trace = replay(case);
    assert!(trace.contains("leads: Elected"), "{case} no longer has an election: choose a step that does");
}
