//! Checks that a node reports why it delays commands. A delayed write must be explained by a *hold* (a `hold_*` field in
//! `INFO`), and AOF backpressure must not delay reads.

use super::Session;
use crate::kernel::{MS, SECOND};
use crate::nodes::client::{Fields, Lost, args};
use crate::nodes::faults::Fault;
use crate::nodes::round::TAGS;

/// The delay after which INFO must show a hold for a waiting command. Some holds are reported only once they have lasted a
/// second, and then only on the next tick.
const HOLD_REPORT_DELAY: u64 = 1500 * MS;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    // Skip the check under these faults, because they delay commands in ways that the node cannot detect.
    let has_hidden_delays = session
        .round
        .has_fault(|it| matches!(it, Fault::Pause | Fault::PacketLoss | Fault::SlowThread | Fault::SlowBusCore));
    let is_checked = !has_hidden_delays && !session.round.fleet.plan.has_lease_reads;
    session.set_up("CLIENT ACK-POLICY memory")?;
    while session.next_request() {
        let (tag, is_write) = (TAGS[session.tag()], session.chance.once_in(2));
        let command = if is_write { format!("INCR {{{tag}}}observed") } else { format!("GET {{{tag}}}observed") };
        if !is_write && !holds(session).is_ok_and(|info| has_only_backpressure(&info)) {
            continue;
        }
        session.client.send(&[args(&command)])?;
        match session.reply_within(HOLD_REPORT_DELAY) {
            Err(Lost::Timeout) => {}
            reply => {
                reply?;
                continue;
            }
        }
        let info = holds(session)?;
        // Wait a little longer for the reply, because the hold may have ended just before INFO was read.
        if session.reply_within(100 * MS) == Err(Lost::Timeout)
            && is_checked
            && session.round.fleet.pid(session.node) == session.server
        {
            assert_ne!(
                info.get("active_holds"),
                "0",
                "{command} has waited for over {} s without a hold",
                HOLD_REPORT_DELAY / SECOND
            );
            assert!(is_write || !has_only_backpressure(&info), "backpressure delays {command}");
        }
        return Ok(());
    }
    Ok(())
}

fn holds(session: &Session<'_>) -> Result<Fields, Lost> {
    session.round.fleet.connect(session.node)?.quiet().fields("INFO coreslot")
}

fn has_only_backpressure(info: &Fields) -> bool {
    info.get("active_holds") == "1"
        && ["aof", "snapshot"].iter().any(|it| !info.get(&format!("hold_{it}_backpressure")).is_empty())
}
