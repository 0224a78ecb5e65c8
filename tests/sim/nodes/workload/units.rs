//! Transactions and MSETs with a marked first and last write, among other writes on several connections. The oracle checks that the log
//! never has one mark without the other.

use super::{Session, transaction};
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::Args;
use crate::nodes::oracle::{UNIT_BEGINS, UNIT_ENDS};
use crate::nodes::round::TAGS;

const CONNECTIONS: usize = 3;

fn generate(session: &mut Session<'_>) -> Vec<Args> {
    let [one, other] = [(); 2].map(|()| format!("{{{}}}unit", TAGS[session.tag()]));
    match session.chance.below(5) {
        0 => transaction(vec![args(&format!("SET {one} {UNIT_BEGINS}")), args(&format!("SET {other} {UNIT_ENDS}"))]),
        1 => vec![args(&format!("MSET {one} {UNIT_BEGINS} {other} {UNIT_ENDS}"))],
        // The commands after these start in the middle of a turn.
        2 => vec![args(&format!("SINTER {one}:set {other}:set"))],
        _ => vec![args(&format!("SET {one} plain"))],
    }
}

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let connect = |_| Session::connect(session.round, session.node, false, session.chance.split());
    let mut sessions = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
    while session.next_request() {
        let pipelines = [(); CONNECTIONS].map(|()| Vec::from_iter((0..4).flat_map(|_| generate(session))));
        sessions.iter_mut().zip(&pipelines).try_for_each(|(it, commands)| it.client.send(commands))?;
        for (it, commands) in sessions.iter_mut().zip(&pipelines) {
            commands.iter().try_for_each(|_| it.reply().map(drop))?;
        }
    }
    Ok(())
}
