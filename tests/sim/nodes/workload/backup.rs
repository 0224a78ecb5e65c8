//! Downloads snapshots as `redis-cli --rdb` does, often while the operator starts another one. The oracle checks each.

use super::Session;
use crate::kernel::{self, MS};
use crate::nodes::client::{Lost, args};
use crate::nodes::oracle;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let round = session.round;
    if round.next_event(kernel::now()).is_none() || !session.chance.once_in(3) {
        kernel::sleep(300 * MS);
        return Ok(());
    }
    session.pause_across_event();
    if !session.chance.once_in(3) {
        session.set_up("REPLCONF capa eof")?;
    }
    let has_keys = !session.chance.once_in(4);
    session.set_up(if has_keys { "REPLCONF rdb-only 1" } else { "REPLCONF rdb-only 1 rdb-filter-only functions" })?;
    session.client.send(&[args("PSYNC ? -1")])?;
    if session.chance.once_in(4) {
        // Others may share the snapshot, and must not notice.
        round.skip_steps(&mut session.chance);
        return Ok(());
    }
    while !round.is_stopping() {
        let received = match session.client.receive(200 * MS) {
            Err(Lost::Timeout) => continue,
            Ok([b'-', ..]) => break,
            result => result?,
        };
        if let Some((offset, rdb)) = parse(received) {
            if has_keys {
                oracle::check_backup(round.fleet.host(session.node), rdb, offset);
            }
            break;
        }
    }
    Ok(())
}

/// Returns the offset and the file, once all of it has arrived.
fn parse(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut line = || {
        bytes = bytes.trim_ascii_start();
        let line = bytes.split_off(..=bytes.iter().position(|byte| *byte == b'\n')?)?;
        Some(str::from_utf8(line).expect("text").trim_end())
    };
    let offset = line()?.strip_prefix("+FULLRESYNC ")?.split_once(' ')?.1.parse().expect("an offset");
    let size = line()?.strip_prefix('$')?;
    let rdb = match size.strip_prefix("EOF:") {
        Some(mark) => bytes.strip_suffix(mark.as_bytes())?,
        None => bytes.get(..size.parse().expect("a length"))?,
    };
    Some((offset, rdb))
}
