//! Forks the simulation at each step, once for each fault and node.
//!
//! Forking does not affect the original, so a case depends only on its name, and not on which other cases run.

use super::fault::{self, FAULTS, Fault};
use super::setup::{PRIMARY, deployment};
use super::steps::{self, Medium, Step};
use super::{key, verdict};
use crate::kernel::{self, MS};
use crate::nodes::fleet::Node;
use crate::nodes::round::spawn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A fault commutes with the steps that it cannot touch. At those, it is tried only if it was not tried for this long.
const RETRY_AFTER: u64 = 100 * MS;
/// No packet arrives in less time than this.
const INSTANT: u64 = MS / 10;
/// A silence of this length after a transfer or a file write is a step too. The clients have written meanwhile.
const LULL: u64 = 50 * MS;
/// After a first fault, one in this many second faults is tried.
const SECOND_FAULTS: u64 = 250;

pub enum Search {
    Sample(Sample),
    /// Prints the key of each case with one of these faults, and runs none.
    Census(Vec<&'static str>),
    /// Runs these cases, which have one fault each.
    Cases(BTreeSet<String>),
    /// Makes these injections, each of the form `step:fault:node`, without forking.
    Replay(Vec<String>),
}

/// The cases fall into `parts` parts by a hash of their names.
pub struct Sample {
    pub parts: u64,
    /// Beyond `parts`, the first faults repeat with other second faults.
    pub part: u64,
    pub faults: Vec<&'static str>,
    /// Empty unless pairs are tried.
    pub second_faults: Vec<&'static str>,
}

struct Explorer {
    search: Search,
    is_over: bool,
    steps: u64,
    injections: usize,
    candidates: u64,
    lull_at: Option<u64>,
    last_tried: BTreeMap<(&'static str, Node), u64>,
}

static EXPLORER: Mutex<Option<Explorer>> = Mutex::new(None);

pub fn begin(search: Search) {
    let explorer = Explorer {
        search,
        is_over: false,
        steps: 0,
        injections: 0,
        candidates: 0,
        lull_at: None,
        last_tried: BTreeMap::new(),
    };
    *EXPLORER.lock().unwrap() = Some(explorer);
    steps::forget_repeats();
    spawn("lulls".into(), || {
        loop {
            kernel::sleep(LULL);
            let lull = EXPLORER.lock().unwrap().as_mut().and_then(|it| it.lull_at.take_if(|at| *at <= kernel::now()));
            if lull.is_some() {
                mark("a lull");
            }
        }
    });
    mark("the scenario begins");
}

/// Makes this point of the scenario a step.
pub fn mark(label: &str) {
    visit(&Step { node: PRIMARY, medium: Medium::Scenario, label: label.into() });
}

pub fn end() {
    mark("the cluster has recovered");
    EXPLORER.lock().unwrap().as_mut().expect("it has begun").is_over = true;
}

pub fn finish() -> ! {
    let explorer = EXPLORER.lock().unwrap().take().expect("it has begun");
    match explorer.search {
        Search::Replay(wanted) if wanted.len() > explorer.injections => {
            verdict::fail("no such case", "step numbers change with the source code: run the sweep again")
        }
        _ if explorer.injections == 0 => {
            kernel::print(&format!("\n{}\t{}\t{}", verdict::COUNTED, verdict::case(), explorer.candidates));
        }
        _ => {}
    }
    verdict::pass()
}

/// Runs the cases of a step. Returns in the original, and in each copy once its fault has struck.
pub fn visit(step: &Step) {
    let chosen = EXPLORER.lock().unwrap().as_mut().filter(|it| !it.is_over).and_then(|it| it.choose(step));
    if let Some((fault, node)) = chosen {
        steps::forget_repeats();
        fault::inject(fault, node);
    }
}

impl Explorer {
    fn choose(&mut self, step: &Step) -> Option<(&'static Fault, Node)> {
        self.steps += 1;
        self.lull_at = matches!(step.medium, Medium::Stream(_) | Medium::Write).then(|| kernel::now() + LULL);
        trace!("--- step {}: {}", self.steps, step.label);
        // Most cases get no further fault.
        let takes_more = match &self.search {
            Search::Replay(wanted) => self.injections < wanted.len(),
            Search::Sample(sample) => self.injections <= usize::from(!sample.second_faults.is_empty()),
            Search::Census(_) | Search::Cases(_) => self.injections == 0,
        };
        if !takes_more {
            return None;
        }
        let mut situation = None;
        let prefix = verdict::case() + if self.injections == 0 { "" } else { "+" };
        for (fault, node) in FAULTS.iter().flat_map(|fault| deployment().nodes().map(move |node| (fault, node))) {
            if !self.is_candidate(fault, node, step) {
                continue;
            }
            self.candidates += 1;
            let injection = format!("{}:{}:{node}", self.steps, fault.name);
            let case = format!("{prefix}{injection}");
            let is_chosen = match &self.search {
                Search::Replay(wanted) => wanted[self.injections] == injection,
                Search::Sample(sample) => sample.has(&case, self.injections) && is_copy(&case),
                Search::Cases(cases) => cases.contains(&case) && is_copy(&case),
                Search::Census(_) => {
                    let key = situation.get_or_insert_with(key::Situation::observe).key(step, fault, node);
                    kernel::print(&format!("\n{}\t{case}\t{key}", verdict::LISTED));
                    false
                }
            };
            if is_chosen {
                verdict::rename(case);
                self.injections += 1;
                self.last_tried.clear();
                return Some((fault, node));
            }
        }
        None
    }

    fn is_candidate(&mut self, fault: &'static Fault, node: Node, step: &Step) -> bool {
        let is_selected = match (&self.search, self.injections) {
            (Search::Replay(_), _) => return true,
            (Search::Cases(_), _) => true,
            (Search::Census(faults) | Search::Sample(Sample { faults, .. }), 0) => faults.contains(&fault.name),
            (Search::Sample(sample), _) => sample.second_faults.contains(&fault.name),
            (Search::Census(_), _) => false,
        };
        if !is_selected || !fault.applies_to(node, step) {
            return false;
        }
        let now = kernel::now();
        let last = self.last_tried.entry((fault.name, node)).or_default();
        let is_due = match fault.touches(node, step) {
            true => fault.preempts(node, step) || now >= *last + INSTANT,
            false => now >= *last + RETRY_AFTER,
        };
        if is_due {
            *last = now;
        }
        is_due
    }
}

impl Sample {
    fn has(&self, case: &str, earlier_faults: usize) -> bool {
        let hash = xxh3_64_with_seed(case.as_bytes(), 0);
        match earlier_faults {
            0 => hash % self.parts == self.part % self.parts,
            _ => hash % SECOND_FAULTS == self.part / self.parts % SECOND_FAULTS,
        }
    }
}

/// Forks, and returns true in the copy.
pub fn is_copy(case: &str) -> bool {
    let Some(status) = kernel::fork::fork() else { return true };
    if status.code().is_none() {
        kernel::print(&verdict::failure(case, "the simulation crashes or spins", &status.to_string()));
    }
    false
}
