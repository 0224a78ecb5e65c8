//! Decides whether the target's keys may be erased. With the addresses swapped, they are the production data.

use super::checks;
use crate::data::command::spec::flag;
use crate::tools::Result;
use crate::tools::cluster::recover::confirm;
use crate::tools::cluster::refuse;
use crate::tools::cluster::router::Router;
use crate::tools::guard::{self, Permit, Step};
use crate::tools::progress::print;
use clap::ArgMatches;
use std::io::IsTerminal;
use std::time::Duration;

const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// Fewer reads than this during the sample may come from monitoring.
const MIN_CLIENT_READS: u64 = 5;
/// A target with this many times the source's keys is unlikely to be an earlier copy.
const MUCH_LARGER: u64 = 10;
pub const SWAP_HINT: &str = "The addresses may be swapped: the first is the new cluster, and --from is the one to copy";

/// The size and activity of one side.
struct Usage {
    keys: u64,
    /// The reads and writes during the sample, unless a node hides its statistics.
    calls: Option<[u64; 2]>,
}

impl Usage {
    fn sample(sides: [&Router; 2]) -> Result<[Usage; 2]> {
        let calls = |side| checks::calls(side, [flag::READONLY, flag::WRITE]);
        let before = sides.map(calls);
        std::thread::sleep(SAMPLE_TIME);
        let usage = |side: usize| {
            let calls = before[side].zip(calls(sides[side]));
            let calls = calls.map(|(before, after)| [0, 1].map(|kind| after[kind].saturating_sub(before[kind])));
            checks::keys(sides[side]).map(|keys| Usage { keys, calls })
        };
        Ok([usage(0)?, usage(1)?])
    }

    fn is_written(&self) -> bool {
        self.calls.is_some_and(|[_, writes]| writes > 0)
    }

    fn has_clients(&self) -> Option<bool> {
        self.calls.map(|[reads, writes]| reads >= MIN_CLIENT_READS || writes > 0)
    }

    fn describe(&self, side: &Router) -> String {
        let activity = match self.calls {
            Some([reads, writes]) => format!("{reads} reads and {writes} writes in {} s", SAMPLE_TIME.as_secs()),
            None => "activity unknown".into(),
        };
        format!("{} keys ({}, {activity})", self.keys, side.primaries()[0])
    }
}

/// How the operator has agreed to erase the target.
#[derive(Clone, Copy, PartialEq)]
pub enum Consent {
    /// With --yes or --force, or at a prompt.
    Explicit,
    /// With --erase-target alone, which holds only while no client writes there.
    WhileUnused,
}

/// Looks at the target again, because receiving the source's snapshot may have taken long.
pub fn permit(options: &ArgMatches, consent: Consent, source: &Router, target: &Router) -> Result<Permit> {
    guard::permit(options.get_flag("force"), || {
        // The test for an alias writes, so it comes last.
        let is_written = consent == Consent::WhileUnused && Usage::sample([source, target])?[1].is_written();
        Ok(Step::Erase { is_written, is_source: checks::is_alias(source, target)? })
    })
}

/// Fails unless the operator means to erase `target`, which has keys.
pub fn authorize(options: &ArgMatches, source: &Router, target: &Router) -> Result<Consent> {
    let [from, to] = Usage::sample([source, target])?;
    let facts = format!("the target has {}, and the source has {}", to.describe(target), from.describe(source));
    // An earlier copy can be somewhat larger than the source is now.
    let suspicion = if to.keys > 2 * from.keys {
        Some(SWAP_HINT.to_owned())
    } else {
        to.is_written().then(|| format!("The clients may already have switched to the target. {SWAP_HINT}"))
    };
    if !options.get_flag("erase-target") {
        let remedy = "If the target's keys are not needed, delete them with --erase-target. To merge, use restore";
        return Err(format!("{facts}. {}", suspicion.as_deref().unwrap_or(remedy)));
    }
    print(facts);
    suspicion.iter().for_each(|suspicion| print(format!("warning: {suspicion}")));
    if options.get_flag("yes") || options.get_flag("dry-run") {
        return Ok(Consent::Explicit);
    }
    // A script, which passes --until-idle or --scan, may have inherited the terminal.
    let is_scripted = options.contains_id("until-idle") || options.get_flag("scan");
    if std::io::stdin().is_terminal() && (suspicion.is_some() || !is_scripted) {
        print(format!("ALL {} KEYS of the cluster of {} will be deleted", to.keys, target.primaries()[0]));
        return confirm().map(|()| Consent::Explicit);
    }
    // A script may replace many keys with few, or refresh a copy that is being read. Neither is enough to stop it.
    let is_only_target_used = (from.has_clients(), to.has_clients()) == (Some(false), Some(true));
    let problem = if to.is_written() {
        "clients are writing to the target: check the addresses, and stop those clients"
    } else if is_only_target_used && to.keys > MUCH_LARGER * from.keys {
        "clients are reading the target, and the source is small and idle: check the addresses, or use --yes"
    } else {
        return Ok(Consent::WhileUnused);
    };
    refuse(options, vec![problem.into()]).map(|()| Consent::Explicit)
}
