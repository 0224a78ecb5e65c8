//! Names the work of lock requests for `INFO coreslot`.

use crate::Plane;
use crate::request::{Run, borrowed};
use crate::shard_lock::Purpose;
use bumpalo::Bump;
use coreslot_script::known::sha_of;

/// The most characters of a function's name.
const MAX_NAME: usize = 64;

impl Plane {
    /// Records that `purpose` has locked this many stores.
    #[inline]
    pub(super) fn blame(&mut self, purpose: &Purpose, stores: usize, bump: &Bump) {
        if stores > 1
            && self.stats.counters.holds.lockers.samples()
            && let Some(name) = self.name_of_work(purpose, bump)
        {
            self.stats.counters.holds.lockers.record(&name, stores as u64);
        }
    }

    #[cold]
    fn name_of_work(&self, purpose: &Purpose, bump: &Bump) -> Option<String> {
        match purpose {
            Purpose::Group(group) => match &group.first()?.command {
                Some(args) => self.name_of_call(&borrowed(args)),
                None => Some("exec".into()),
            },
            Purpose::Transaction(_) => Some("exec".into()),
            Purpose::Script(_, args) => self.name_of_call(&borrowed(args)),
            Purpose::ScriptBatch(_, batch) => self.name_of_call(batch.args(bump)),
            Purpose::Batch(..) | Purpose::Wake(_) => Some("wakeup".into()),
            Purpose::Work(client, _) | Purpose::Migration(client, _) => {
                Some(self.clients.get(*client)?.session.activity.executing?.spec.full_name().into())
            }
            Purpose::GlobalOp(..) => Some("replication".into()),
            Purpose::RunningScript => None,
        }
    }

    /// The result is safe in INFO, although a client has chosen the arguments.
    fn name_of_call(&self, args: &[&[u8]]) -> Option<String> {
        let command = self.registry.find(args)?;
        let name = command.spec.full_name();
        let Run::Script = command.run else { return Some(name.into()) };
        let plain = |text: &[u8]| {
            let characters = text.iter().take(MAX_NAME).map(|byte| char::from(*byte));
            String::from_iter(characters.map(|it| if it.is_ascii_alphanumeric() { it } else { '_' }))
        };
        let subject = args.get(1)?;
        Some(match name {
            "fcall" | "fcall_ro" => format!("function/{}", plain(subject)),
            "evalsha" | "evalsha_ro" => format!("script/{}", plain(subject).to_ascii_lowercase()),
            _ => format!("script/{}", plain(&sha_of(subject))),
        })
    }
}
