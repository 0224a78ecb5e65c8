//! Checks that a server can load another one's data. Otherwise, only its log would show why it never synchronizes.

use super::Result;
use super::member::{Member, keyed, request};
use super::survey::Survey;
use crate::base::checksum::checksum;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::tools::progress::{Progress, print};

/// A kind of value that only some servers can load.
struct Feature {
    /// The reply to TYPE.
    kind: &'static str,
    /// A command that only those servers have.
    command: &'static str,
    description: &'static str,
    /// The servers that have the feature, besides coreslot.
    servers: &'static str,
}

const FEATURES: [Feature; 3] = [
    Feature {
        kind: "ReJSON-RL",
        command: "JSON.GET",
        description: "a JSON document",
        servers: "a server with a JSON module",
    },
    // Valkey's Bloom module has another format, and lacks this command.
    Feature {
        kind: "MBbloom--",
        command: "BF.LOADCHUNK",
        description: "a Bloom filter",
        servers: "Redis with its Bloom module",
    },
    Feature {
        kind: "stream",
        command: "XIDMPRECORD",
        description: "a stream with idempotent IDs",
        servers: "Redis 8.6.2 or later",
    },
];

/// Fails if `reader` cannot read the RDB version that `writer` produces.
pub fn check_snapshots(writer: &Member, reader: &Member) -> Result {
    let fail = |reason| Err(format!("{reader} can't read the data of {writer} ({reason}): upgrade it first"));
    let (major, minor) = reader.info()?.version();
    match writer.info()?.version() {
        (..7, _) => return Ok(()),
        _ if major < 7 => return fail(format!("it runs Redis {major}.{minor}, and needs 7.0 or later")),
        _ => {}
    }
    // A dump ends with its RDB version and a checksum. Restoring an empty dump of that version changes nothing.
    let dump = writer.pipeline(&[request("FUNCTION DUMP")])?.remove(0);
    let dumped = dump.bytes().last_chunk::<10>().map(|end| u16::from_le_bytes([end[0], end[1]]));
    let configured = writer.setting("rdb-version").and_then(|text| text.parse().ok()).filter(|version| *version > 0);
    let Some(version) = configured.or(dumped) else {
        print(format!("warning: the RDB version of {writer} was not checked, because it refused FUNCTION DUMP"));
        return Ok(());
    };
    let empty = [&version.to_le_bytes()[..], &checksum(&version.to_le_bytes()).to_le_bytes()].concat();
    match reader.pipeline(&[keyed("FUNCTION RESTORE", &empty, "")])?.remove(0) {
        Reply::Error(error) if error.contains("version") => fail(format!("RDB version {version}")),
        _ => Ok(()),
    }
}

/// Fails if a replica in the plan `after` cannot read the snapshots of its primary, where that is a promoted node.
pub fn check_promotions(before: &Survey, after: &Survey) -> Result {
    for primary in after.primaries().filter(|new| before.primaries().all(|old| old.row.id != new.row.id)) {
        for replica in after.replicas(&primary.row.id) {
            check_snapshots(primary.live()?, replica.live()?)?;
        }
    }
    Ok(())
}

/// Fails if `reader` is a Redis or Valkey server that cannot load a value of `holder`. Keys are scanned only if the servers'
/// features differ, and count only if their slot `is_copied`.
pub fn check_values(holder: &Member, reader: &Member, is_copied: impl Fn(Slot) -> bool) -> Result {
    if reader.info()?.is_coreslot() {
        return Ok(());
    }
    let has = |node: &Member, command: &str| {
        node.call(&format!("COMMAND INFO {command}")).map(|reply| reply.list().iter().any(|it| !it.list().is_empty()))
    };
    let is_lost = |command| match has(holder, command).and_then(|has_it| Ok(has_it && !has(reader, command)?)) {
        Ok(is_lost) => is_lost,
        Err(error) => {
            print(format!("warning: the types that {reader} can load were not checked: {error}"));
            false
        }
    };
    let info = holder.info()?;
    if info.has_field_ttls() && is_lost("HPEXPIREAT") {
        return Err(format!("{reader} cannot load the hash field TTLs of {holder}: use Redis 7.4, Valkey 9 or later"));
    }
    let lost = Vec::from_iter(FEATURES.iter().filter(|feature| is_lost(feature.command)));
    let (mut count, mut progress, mut is_found) = (0, Progress::start(), false);
    let result = info.databases().filter(|_| !lost.is_empty()).try_for_each(|(db, _)| {
        holder.scan(db, |mut keys| {
            count += keys.len();
            progress.report(&format!("checked the types of {count} keys on {holder}"));
            keys.retain(|key| is_copied(Slot::of_key(key)));
            let Some((key, Feature { description, servers, .. })) = find_use(holder, db, &keys, &lost)? else {
                return Ok(());
            };
            let (key, remedy) = (key.escape_ascii(), format!("delete such keys, or use {servers}"));
            is_found = true;
            Err(format!("{reader} cannot load key \"{key}\" in database {db} of {holder}, {description}: {remedy}"))
        })
    });
    if let Err(error) = &result
        && !is_found
    {
        print(format!("warning: the types of the keys were not checked: {error}"));
        return Ok(());
    }
    result
}

/// Returns one of `keys` that uses one of the `features`.
fn find_use<'a>(
    node: &Member,
    db: u32,
    keys: &[&'a [u8]],
    features: &[&'a Feature],
) -> Result<Option<(&'a [u8], &'a Feature)>> {
    let ask =
        |command, keys: &[&[u8]]| node.pipeline_in(db, &Vec::from_iter(keys.iter().map(|key| keyed(command, key, ""))));
    let kinds = ask("TYPE", keys)?;
    if let Some(Reply::Error(error)) = kinds.iter().find(|kind| matches!(kind, Reply::Error(_))) {
        return Err(format!("TYPE failed on {node}: {error}"));
    }
    for &feature in features {
        let keys = Vec::from_iter(
            keys.iter().zip(&kinds).filter(|(_, kind)| kind.text() == feature.kind).map(|(key, _)| *key),
        );
        let has_producers = |info: &Reply| matches!(info.field("pids-tracked"), Some(Reply::Number(1..)));
        let first =
            if feature.kind == "stream" { ask("XINFO STREAM", &keys)?.iter().position(has_producers) } else { Some(0) };
        if let Some(key) = first.and_then(|index| keys.get(index)) {
            return Ok(Some((*key, feature)));
        }
    }
    Ok(None)
}
