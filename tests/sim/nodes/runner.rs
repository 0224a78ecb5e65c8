//! The whole-node tests. They run each seed in a child process, and summarize the results.

use super::coverage::{GOALS, Goal};
use super::hooks::{FAILED, PASSED};
use crate::kernel::SECOND;
use crate::number;
use std::io::Read;
use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The name of the test that a child process runs.
const TEST: &str = "nodes::runner::whole_nodes_keep_their_guarantees";
/// The number of seeds that run if no time is given.
const FIXED_SEEDS: u64 = 10;
/// The number of further seeds in CI. They take about two CPU-minutes.
const CI_SEEDS: u64 = 30;
/// The seeds of the determinism test.
const DETERMINISM_SEEDS: [u64; 2] = [1, 2];
/// The CPU time limit for one seed. A run that exceeds it is assumed to be in a livelock, and is killed.
const CPU_SECONDS: u64 = 300;
/// A run stops after this many failures.
const MAX_FAILURES: usize = 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Runs a seed in a new process, and returns its output.
fn run_child(seed: u64, is_tracing: bool) -> String {
    run_test(TEST, seed, is_tracing)
}

/// Runs the test `name` with `SIM_SEED` in a new process, and returns its output.
pub fn run_test(name: &str, seed: u64, is_tracing: bool) -> String {
    let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", name, "--nocapture"]).stdout(Stdio::piped());
    command.env("SIM_SEED", seed.to_string()).env("SIM_TRACE", u8::from(is_tracing).to_string());
    #[allow(unsafe_code)]
    // SAFETY: the closure makes one system call, and does not allocate.
    let mut child =
        unsafe { command.pre_exec(|| rlimit::Resource::CPU.set(CPU_SECONDS, CPU_SECONDS)) }.spawn().unwrap();
    let mut output = Vec::new();
    child.stdout.take().unwrap().read_to_end(&mut output).unwrap();
    let (status, output) = (child.wait().unwrap(), String::from_utf8_lossy(&output));
    // On a busy machine, the test harness adds this line from a real thread.
    let output = output.replace(&format!("test {name} has been running for over 60 seconds\n"), "");
    if status.code().is_some() { output } else { format!("{output}{FAILED} {status}\n") }
}

/// Parses a child's output. If the seed passed, returns the fingerprint (a hash of all scheduling decisions), the simulated time
/// and the count of each goal. Otherwise returns the failure message.
fn parse(output: &str) -> Result<Vec<u64>, &str> {
    match output.rsplit_once(PASSED) {
        Some((_, numbers)) => Ok(numbers.split_whitespace().map(|number| number.parse().unwrap()).collect()),
        None => Err(output.split_once(FAILED).map_or(output, |(_, failure)| failure).trim()),
    }
}

#[derive(Default)]
struct Summary {
    seeds: u64,
    simulated: u64,
    /// For each goal: how often it was reached, and in how many seeds.
    reached: Vec<(u64, u64)>,
    failures: Vec<String>,
}

impl Summary {
    fn add(&mut self, seed: u64, output: &str) {
        self.seeds += 1;
        self.reached.resize(GOALS.len(), (0, 0));
        match parse(output) {
            Ok(numbers) => {
                self.simulated += numbers[1];
                for ((times, seeds), count) in self.reached.iter_mut().zip(&numbers[2..]) {
                    (*times, *seeds) = (*times + count, *seeds + u64::from(*count > 0));
                }
            }
            Err(failure) => {
                let replay = format!("SIM_SEED={seed} cargo test --profile sim --test sim whole_nodes_keep");
                self.failures.push(format!("seed {seed}: {failure}\nReplay it with: {replay}\n"));
                println!("{}", self.failures.last().unwrap());
            }
        }
    }

    fn missed(&self) -> Vec<Goal> {
        let is_missed = |index: &usize| self.reached.get(*index).is_none_or(|(times, _)| *times == 0);
        (0..GOALS.len()).filter(is_missed).map(|index| GOALS[index]).collect()
    }

    fn require_goals(&self) {
        for (goal, (times, seeds)) in GOALS.iter().zip(&self.reached) {
            println!("{goal:<32?}{times:>9} times in {seeds:>5} seeds");
        }
        let missed = self.missed();
        assert!(missed.is_empty(), "never reached: {missed:?}. Extend the workload or the faults, or run more seeds.");
    }

    fn line(&self, elapsed: Duration) -> String {
        let (minutes, failures) = (self.simulated / SECOND / 60, self.failures.len());
        format!(
            "{} seeds, {minutes} simulated minutes in {elapsed:.0?} ({} CPU-seconds), {failures} failed",
            self.seeds,
            cpu_seconds()
        )
    }
}

/// Returns the CPU time that the finished seeds have used.
pub fn cpu_seconds() -> u64 {
    #[allow(unsafe_code)]
    // SAFETY: a zeroed `rusage` is valid, and the call only fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) as u64
}

/// Runs one seed (`SIM_SEED`), seeds for a time (`SIM_MINUTES`), seeds until the first failure (`SIM_CPU_SECONDS`), or else the
/// fixed seeds.
#[test]
fn whole_nodes_keep_their_guarantees() {
    if let Some(seed) = number("SIM_SEED") {
        super::simulate(seed, number("SIM_TRACE") != Some(0));
    }
    let (began, first) = (Instant::now(), number("SIM_FIRST").unwrap_or(1));
    match (number("SIM_MINUTES"), number("SIM_CPU_SECONDS")) {
        (Some(minutes), _) => run(first..u64::MAX, |_| began.elapsed().as_secs() >= 60 * minutes).require_goals(),
        (_, Some(seconds)) => _ = run(first..u64::MAX, |it| !it.failures.is_empty() || cpu_seconds() >= seconds),
        _ => _ = run(first..first + FIXED_SEEDS, |_| false),
    }
}

/// Adds whole batches of seeds while a goal is missed, so that the same source code always runs the same seeds.
#[test]
fn two_cpu_minutes_of_seeds_reach_every_goal() {
    const BATCH: u64 = 10;
    const MAX_SEEDS: u64 = 300;
    let first = 1 + FIXED_SEEDS;
    let mut summary = run(first..first + CI_SEEDS, |_| false);
    while !summary.missed().is_empty() && summary.seeds < MAX_SEEDS {
        println!("not reached yet: {:?}", summary.missed());
        let next = first + summary.seeds;
        summary = extend(summary, next..next + BATCH, |_| false);
    }
    summary.require_goals();
}

/// Runs seeds on all CPUs until `is_done`, and asserts that they pass.
fn run(seeds: Range<u64>, is_done: impl Fn(&Summary) -> bool + Sync) -> Summary {
    extend(Summary::default(), seeds, is_done)
}

/// Like [`run`], after the seeds of `summary`.
fn extend(summary: Summary, seeds: Range<u64>, is_done: impl Fn(&Summary) -> bool + Sync) -> Summary {
    let (began, seeds, summary) = (Instant::now(), Mutex::new(seeds), Mutex::new(summary));
    let is_over = |summary: &Summary| summary.failures.len() >= MAX_FAILURES || is_done(summary);
    let next_seed = || seeds.lock().unwrap().next().filter(|_| !is_over(&summary.lock().unwrap()));
    let reported = Mutex::new(began);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let output = run_child(seed, false);
                    let (mut summary, mut reported) = (summary.lock().unwrap(), reported.lock().unwrap());
                    summary.add(seed, &output);
                    if reported.elapsed() > PROGRESS_INTERVAL {
                        *reported = Instant::now();
                        println!("{}", summary.line(began.elapsed()));
                    }
                }
            });
        }
    });
    let summary = summary.into_inner().unwrap();
    println!("{}", summary.line(began.elapsed()));
    assert!(
        summary.failures.is_empty(),
        "{} seeds failed. The first was {}",
        summary.failures.len(),
        summary.failures[0]
    );
    summary
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes() {
    for seed in DETERMINISM_SEEDS {
        let [first, second, untraced] = [true, true, false].map(|is_tracing| run_child(seed, is_tracing));
        assert!(first.lines().count() > 1000, "seed {seed} has no trace: {first}");
        let difference = first.lines().zip(second.lines()).find(|(one, other)| one != other);
        assert_eq!(difference, None, "seed {seed} depends on something that is not simulated, such as an address");
        assert_eq!(parse(&first), parse(&untraced), "tracing changes seed {seed}");
    }
}
