//! The whole-node tests. They run each seed in a child process, and summarize the results.

use super::hooks::{FAILED, PASSED};
use crate::kernel::SECOND;
use crate::number;
use coreslot::base::simulation::RarePath;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The name of the test that a child process runs.
const TEST: &str = "nodes::runner::whole_nodes_keep_their_guarantees";
/// The seeds that run if neither `SIM_FIRST` nor `SIM_MINUTES` is set. They were picked to reach every *rare path*: a branch of
/// the production code that is marked with a `RarePath` counter.
const FIXED_SEEDS: &[u64] = &[790_231, 800_006, 800_002, 790_331, 800_005, 790_093, 790_241];
/// The maximum number of further seeds to run until every rare path is reached. Code changes can make the fixed seeds miss some
/// paths.
const EXTRA_SEEDS: u64 = 100;
/// Seeds with short runs, because the determinism test runs each three times.
const DETERMINISM_SEEDS: [u64; 2] = [790_241, 790_093];
/// The CPU time limit for one seed. A run that exceeds it is assumed to be in a livelock, and is killed.
const CPU_SECONDS: u64 = 300;
/// A run stops after this many failures.
const MAX_FAILURES: usize = 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Runs a seed in a new process, and returns its output.
fn run_child(seed: u64, is_tracing: bool) -> String {
    let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", TEST, "--nocapture"]).stdout(Stdio::piped());
    command.env("SIM_SEED", seed.to_string()).env("SIM_TRACE", u8::from(is_tracing).to_string());
    #[allow(unsafe_code)]
    // SAFETY: the closure makes one system call, and does not allocate.
    let mut child =
        unsafe { command.pre_exec(|| rlimit::Resource::CPU.set(CPU_SECONDS, CPU_SECONDS)) }.spawn().unwrap();
    let mut output = Vec::new();
    child.stdout.take().unwrap().read_to_end(&mut output).unwrap();
    let (status, output) = (child.wait().unwrap(), String::from_utf8_lossy(&output));
    if status.code().is_some() { output.into_owned() } else { format!("{output}{FAILED} {status}\n") }
}

/// Parses a child's output. If the seed passed, returns the fingerprint (a hash of all scheduling decisions), the simulated time
/// and the count of each rare path. Otherwise returns the failure message.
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
    /// For each rare path: how often it was reached, and in how many seeds.
    reached: Vec<(u64, u64)>,
    failures: Vec<String>,
}

impl Summary {
    fn add(&mut self, seed: u64, output: &str) {
        self.seeds += 1;
        self.reached.resize(RarePath::ALL.len(), (0, 0));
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

    fn missed(&self) -> Vec<RarePath> {
        let is_missed = |path: &RarePath| self.reached.get(*path as usize).is_none_or(|(times, _)| *times == 0);
        RarePath::ALL.iter().copied().filter(is_missed).collect()
    }

    fn line(&self, elapsed: Duration) -> String {
        let (minutes, failures) = (self.simulated / SECOND / 60, self.failures.len());
        format!("{} seeds, {minutes} simulated minutes in {elapsed:.0?}, {failures} failed", self.seeds)
    }
}

#[test]
fn whole_nodes_keep_their_guarantees() {
    if let Some(seed) = number("SIM_SEED") {
        super::simulate(seed, number("SIM_TRACE") != Some(0));
    }
    let (began, first) = (Instant::now(), number("SIM_FIRST"));
    let duration = number("SIM_MINUTES").map(|minutes| Duration::from_secs(60 * minutes));
    let fixed = if first.is_some() || duration.is_some() { &[] } else { FIXED_SEEDS };
    let count = if duration.is_some() { usize::MAX } else { EXTRA_SEEDS as usize };
    let others = (first.unwrap_or(1)..).filter(|seed| !fixed.contains(seed)).take(count);
    let (seeds, summary) = (Mutex::new(fixed.iter().copied().chain(others)), Mutex::new(Summary::default()));
    let is_over = |summary: &Summary| match duration {
        _ if summary.failures.len() >= MAX_FAILURES => true,
        Some(duration) => began.elapsed() > duration,
        None => summary.missed().is_empty() || !summary.failures.is_empty(),
    };
    let next_seed =
        || seeds.lock().unwrap().next().filter(|seed| fixed.contains(seed) || !is_over(&summary.lock().unwrap()));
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
    let paths = || RarePath::ALL.iter().zip(&summary.reached);
    paths()
        .for_each(|(path, (times, seeds))| println!("{:<28}{times:>9} times in {seeds:>5} seeds", format!("{path:?}")));
    println!("{}", summary.line(began.elapsed()));
    assert!(
        summary.failures.is_empty(),
        "{} seeds failed. The first was {}",
        summary.failures.len(),
        summary.failures[0]
    );
    let missed = summary.missed();
    assert!(missed.is_empty(), "never reached: {missed:?}. Extend the workload or the faults, or run more seeds.");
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
