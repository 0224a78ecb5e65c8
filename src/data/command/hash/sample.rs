//! HRANDFIELD: random fields.

use super::expiry::expire_lazily;
use crate::collection::{read, write_entry};
use crate::exec::Exec;
use crate::sample::{Source, Wanted, draw_none, sample};
use coreslot_base::random::Random;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::types::hash::{Hash, Pair};
use std::cell::OnceCell;

/// `HRANDFIELD key [count [WITHVALUES]]`
pub fn hrandfield(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, now) = (exec.key(args[1]), exec.field_clock());
    let wanted = Wanted::parse_in_pairs(&args[2..], "WITHVALUES")?;
    let end = wanted.map_or(Ok(usize::MAX), |(wanted, _)| wanted.end_of_reply(exec));
    let mut random = exec.store(key.slot).fork_random();
    match read::<Hash>(exec.stores, exec.db, &key, now)? {
        Some(hash) if hash.has_dead(now) => {
            draw(&mut exec.reply, &Unexpired::of(hash, now), wanted, end?, &mut random);
            expire_lazily(exec, &key, &[]);
        }
        Some(hash) => draw(&mut exec.reply, hash, wanted, end?, &mut random),
        None => draw_none(exec, &key, wanted.is_some()),
    }
    Ok(())
}

/// Writes random fields of `source`. `wanted` holds the count and the WITHVALUES flag, or is `None` for a single field.
/// Stops when the reply reaches the offset `end`.
fn draw<'s, S: Source<Item<'s> = Pair<'s>>>(
    reply: &mut Reply<'_>,
    source: &'s S,
    wanted: Option<(Wanted, bool)>,
    end: usize,
    random: &mut Random,
) {
    let Some((wanted, values)) = wanted else {
        return match source.draw(random) {
            Some((field, _)) => write_entry(reply, field),
            None => reply.null(),
        };
    };
    let count = if source.size() == 0 { 0 } else { wanted.of(source.size()) };
    let flat = values && reply.proto() == Proto::Resp2;
    reply.array(if flat { count * 2 } else { count });
    if count == 0 {
        return;
    }
    sample(source, wanted, random, |(field, value)| {
        if values && !flat {
            reply.array(2);
        }
        write_entry(reply, field);
        if values {
            write_entry(reply, value);
        }
        reply.position() < end
    });
}

/// The unexpired fields of a hash that also has expired ones.
struct Unexpired<'h> {
    hash: &'h Hash,
    now: u64,
    /// All of them, once they have proved too rare to be found by chance.
    listed: OnceCell<Vec<Pair<'h>>>,
}

impl<'h> Unexpired<'h> {
    const MAX_ATTEMPTS: usize = 200;

    fn of(hash: &'h Hash, now: u64) -> Self {
        Unexpired { hash, now, listed: OnceCell::new() }
    }
}

impl Source for Unexpired<'_> {
    type Item<'s>
        = Pair<'s>
    where
        Self: 's;

    fn size(&self) -> usize {
        self.hash.at(self.now).len()
    }

    fn is_small(&self) -> bool {
        self.hash.is_small()
    }

    fn all(&self) -> Vec<Pair<'_>> {
        self.hash.at(self.now).iter().collect()
    }

    fn draw(&self, random: &mut Random) -> Option<Pair<'_>> {
        let view = Some(self.hash.at(self.now)).filter(|view| !view.is_empty())?;
        let attempts = if self.listed.get().is_some() || self.is_small() { 0 } else { Self::MAX_ATTEMPTS };
        let found = (0..attempts)
            .filter_map(|_| self.hash.random(random))
            .find(|(field, _)| !view.hides(field.text(&mut itoa::Buffer::new())));
        found.or_else(|| self.listed.get_or_init(|| view.iter().collect()).get(random.index(view.len())).copied())
    }

    fn identity((field, _): Pair<'_>) -> Vec<u8> {
        field.to_vec()
    }
}
