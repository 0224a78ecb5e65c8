//! Names the work of lock requests for `INFO coreslot`.

use crate::client::table::Clients;
use crate::command_table::Registry;
use crate::request::{Run, borrowed};
use crate::shard_lock::Purpose;
use bumpalo::Bump;
use coreslot_script::known::sha_of;

/// The most characters of a function's name.
const MAX_NAME: usize = 64;

#[cold]
pub(super) fn name_of_work(purpose: &Purpose, clients: &Clients, registry: &Registry, bump: &Bump) -> Option<String> {
    match purpose {
        Purpose::Group(group) => match &group.first()?.command {
            Some(args) => name_of_call(registry, &borrowed(args)),
            None => Some("exec".into()),
        },
        Purpose::Transaction(_) => Some("exec".into()),
        Purpose::Script(_, args, _) => name_of_call(registry, &borrowed(args)),
        Purpose::ScriptBatch(_, batch, _) => name_of_call(registry, batch.args(bump)),
        Purpose::Batch(..) | Purpose::Wake(_) => Some("wakeup".into()),
        Purpose::Work(client, _) | Purpose::Migration(client, _) => {
            Some(clients.get(*client)?.session.activity.executing?.spec.full_name().into())
        }
        Purpose::GlobalOp(..) => Some("replication".into()),
        Purpose::Background(_) => Some("background".into()),
        Purpose::RunningScript => None,
    }
}

/// The result is safe in INFO, although a client has chosen the arguments.
fn name_of_call(registry: &Registry, args: &[&[u8]]) -> Option<String> {
    let command = registry.find(args)?;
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
