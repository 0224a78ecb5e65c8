//! The sweep's tests. They run each scenario and setup in a child process, and group the failures by kind.

use super::explorer::{Sample, Search};
use super::fault::FAULTS;
use super::scenario::SCENARIOS;
use super::setup::SETUPS;
use super::verdict::{self, ALLOWED, COUNTED, FAILED, PASSED};
use crate::nodes::runner::cpu_seconds;
use crate::number;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The name of the test that a child process runs.
const TEST: &str = "nodes::sweep::runner::every_fault_at_every_step";
/// The fixed part runs each scenario in this many setups, and one in `FIXED_SAMPLE` of their cases.
const FIXED_SETUPS: usize = 3;
const FIXED_SAMPLE: u64 = 250;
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

fn sample(part: u64, parts: u64) -> Sample {
    let followers = FAULTS.iter().filter(|fault| fault.may_follow()).map(|fault| fault.name);
    let second_faults = match std::env::var("SWEEP_PAIRS").as_deref() {
        Ok("all") => followers.collect(),
        Ok(_) => select("SWEEP_PAIRS", followers),
        Err(_) => Vec::new(),
    };
    Sample { parts, part, faults: select("SWEEP_FAULTS", FAULTS.iter().map(|fault| fault.name)), second_faults }
}

/// Simulates `scenario/setup/rest` in this process. `search` interprets the rest.
fn simulate(name: &str, search: impl FnOnce(&str) -> Search) -> ! {
    let mut parts = name.splitn(3, '/');
    let scenario = parts.next().and_then(|name| SCENARIOS.iter().find(|it| it.name == name));
    let setup = parts.next().and_then(|name| SETUPS.iter().find(|it| it.name == name));
    let (scenario, setup) = scenario.zip(setup).expect("a case such as manual-failover/always-1/7:kill-quick:0");
    super::simulate(scenario, setup, search(parts.next().unwrap_or_default()))
}

fn child(variable: &str, value: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", TEST, "--nocapture"]).env(variable, value).stdout(Stdio::piped());
    command
}

#[derive(Default)]
struct Summary {
    /// The number of cases with no, one and two faults.
    cases: [u64; 3],
    /// The number of single faults of each scenario and setup.
    sizes: BTreeMap<String, u64>,
    allowed: BTreeMap<String, u64>,
    /// For each kind of failure, the cases and their details.
    failures: BTreeMap<String, BTreeMap<String, String>>,
}

impl Summary {
    fn add(&mut self, base: &str, line: &str) {
        let faults = |case: &str| case.matches(':').count() / 2;
        match line.split('\t').collect::<Vec<_>>()[..] {
            [PASSED, case, ..] => self.cases[faults(case)] += 1,
            [FAILED, case, kind, details] => {
                println!("{line}");
                self.cases[faults(case)] += 1;
                self.failures.entry(kind.into()).or_default().insert(case.into(), details.into());
            }
            [ALLOWED, row] => *self.allowed.entry(row.into()).or_default() += 1,
            [COUNTED, count] => _ = self.sizes.insert(base.into(), count.parse().expect("a count")),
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
        self.allowed.iter().for_each(|(row, count)| println!("{count:>7} cases lost writes as allowed: {row}"));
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

/// Returns each selected `scenario/setup/`, in an order in which every prefix is well spread.
fn bases(setups_each: usize) -> Vec<String> {
    let scenarios = select("SWEEP_SCENARIOS", SCENARIOS.iter().map(|it| it.name));
    let setups = select("SWEEP_SETUPS", SETUPS.iter().map(|it| it.name));
    let mut bases = Vec::new();
    for turn in 0..setups.len().min(setups_each) {
        for (index, scenario) in scenarios.iter().enumerate() {
            bases.push(format!("{scenario}/{}/", setups[(3 * index + turn) % setups.len()]));
        }
    }
    bases
}

/// Runs one part of a scenario's cases. `report` gets each line, and returns whether to go on.
fn run_job(base: &str, part: u64, parts: u64, mut report: impl FnMut(&str) -> bool) {
    let mut child = child("SWEEP_JOB", &format!("{base}{part}/{parts}")).spawn().expect("a child process");
    let mut has_verdict = false;
    let is_complete = BufReader::new(child.stdout.as_mut().unwrap()).lines().map_while(Result::ok).all(|line| {
        has_verdict |= line.split('\t').nth(1) == Some(base);
        report(&line)
    });
    if !is_complete {
        child.kill().unwrap();
    }
    let status = child.wait().unwrap();
    if is_complete && !has_verdict {
        report(verdict::failure(base, "the simulation crashes or spins", &status.to_string()).trim());
    }
}

/// Replays one case (`SWEEP_CASE`), runs the cases that the other variables select, or else runs the fixed part.
#[test]
fn every_fault_at_every_step() {
    if let Ok(case) = std::env::var("SWEEP_CASE") {
        simulate(&case, |rest| Search::Replay(rest.split_terminator('+').map(str::to_owned).collect()));
    }
    if let Ok(job) = std::env::var("SWEEP_JOB") {
        simulate(&job, |rest| {
            let (part, parts) = rest.split_once('/').expect("set by `run_job`");
            Search::Sample(sample(part.parse().unwrap(), parts.parse().unwrap()))
        });
    }
    let selectors = ["SCENARIOS", "SETUPS", "FAULTS", "PAIRS", "SAMPLE", "SECONDS"];
    let is_fixed = selectors.iter().all(|name| std::env::var_os(format!("SWEEP_{name}")).is_none());
    let has_pairs = !sample(0, 1).second_faults.is_empty();
    let budget = number("SWEEP_SECONDS").map(Duration::from_secs);
    let parts = number("SWEEP_SAMPLE")
        .or(is_fixed.then_some(FIXED_SAMPLE))
        .or(budget.map(|_| TIMED_SAMPLES[usize::from(has_pairs)]));
    let parts = parts.unwrap_or(1).max(1);
    let passes = budget.map_or(1, |_| if has_pairs { usize::MAX } else { parts as usize });
    let bases = bases(if is_fixed { FIXED_SETUPS } else { SETUPS.len() });
    let jobs =
        (number("SWEEP_FIRST").unwrap_or(0)..).take(passes).flat_map(|part| bases.iter().map(move |base| (base, part)));
    let jobs = Mutex::new(jobs);
    let began = Instant::now();
    let state = Mutex::new((Summary::default(), began));
    let max_failures = number("SWEEP_MAX_FAILURES").unwrap_or(u64::MAX);
    let report = |base: &str, line: &str| {
        let (summary, reported) = &mut *state.lock().unwrap();
        summary.add(base, line);
        if reported.elapsed() > PROGRESS_INTERVAL {
            *reported = Instant::now();
            println!("{}; at {base}", summary.line(began.elapsed()));
        }
        summary.failed() < max_failures && budget.is_none_or(|budget| began.elapsed() < budget)
    };
    let next_job = || jobs.lock().unwrap().next().filter(|(base, _)| report(base, ""));
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
    std::thread::scope(|scope| {
        for _ in 0..number("SWEEP_CPUS").unwrap_or(cpus).max(1) {
            scope.spawn(|| {
                while let Some((base, part)) = next_job() {
                    run_job(base, part, parts, |line| report(base, line));
                }
            });
        }
    });
    let (summary, _) = state.into_inner().unwrap();
    summary.print_groups();
    println!("\n{}", summary.line(began.elapsed()));
    assert!(summary.failures.is_empty(), "{} cases failed. The commands above replay them.", summary.failed());
}

#[test]
fn a_replay_repeats_a_forked_case() {
    let output = |command: &mut Command| String::from_utf8(command.output().unwrap().stdout).unwrap();
    let mut job = child("SWEEP_JOB", "manual-failover/always-1/0/1");
    let mut job = job.env("SWEEP_FAULTS", "kill-quick").env("SWEEP_PAIRS", "all").spawn().unwrap();
    let mut lines = BufReader::new(job.stdout.take().unwrap()).lines().map(Result::unwrap);
    let forked = lines.find(|line| line.starts_with(PASSED) && line.contains('+')).expect("a pair passes");
    job.kill().unwrap();
    job.wait().unwrap();
    let trace = output(&mut child("SWEEP_CASE", forked.split('\t').nth(1).unwrap()));
    assert_eq!(trace.lines().last(), Some(&*forked), "forking or tracing changes the run");
}
