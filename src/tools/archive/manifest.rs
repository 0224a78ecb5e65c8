//! `backup.json`, which lists the files of a backup. `docs/backup.md` has the format.

use super::file::DataFile;
use crate::base::text_file;
use crate::node::folder;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;

pub const NAME: &str = "backup.json";
const FORMAT: &str = "coreslot-backup";
const VERSION: u64 = 1;
/// The size limit of a manifest. It is large enough to list one file per slot.
const MAX_SIZE: u64 = 16 << 20;

/// The manifest's entry for one RDB file of the backup.
pub struct Part {
    pub name: String,
    /// The address of the node that it came from.
    pub node: String,
    /// That node's ID. Older backups lack it.
    pub node_id: Option<String>,
    pub slots: SlotSet,
    pub keys: u64,
    pub size: u64,
    pub checksum: u64,
}

/// Returns the file name of part `number` of a backup.
pub fn part_name(number: usize) -> String {
    format!("backup-{number:04}.rdb")
}

pub fn is_part(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let number = name.strip_prefix("backup-").and_then(|rest| rest.strip_suffix(".rdb")?.parse().ok());
    number.is_some_and(|number| number < 100_000 && part_name(number) == name)
}

impl Part {
    fn parse(part: &Value) -> Option<Part> {
        Some(Part {
            name: part["name"].as_str().filter(|name| !name.contains('/'))?.into(),
            node: part["node"].as_str()?.into(),
            node_id: part["node_id"].as_str().map(Into::into),
            slots: part["slots"].as_str()?.parse().ok()?,
            keys: part["keys"].as_u64()?,
            size: part["size"].as_u64()?,
            checksum: u64::from_str_radix(part["crc64"].as_str()?, 16).ok()?,
        })
    }

    /// Opens the file, and verifies its size and checksum against the manifest.
    pub fn open(&self, folder: &Path) -> Result<DataFile> {
        let file = DataFile::open(&folder.join(&self.name))?;
        if file.size() != self.size {
            return Err(format!("it has {} bytes, but {NAME} lists {}", file.size(), self.size));
        }
        if file.checksum()? == self.checksum {
            Ok(file)
        } else {
            Err(format!("its checksum differs from that in {NAME}"))
        }
    }
}

/// Returns the parts without checking their slot coverage, or `None` if the backup was not finished.
pub fn read_unchecked(folder: &Path) -> Result<Option<Vec<Part>>> {
    let path = folder.join(NAME);
    if DataFile::open(&path)?.size() > MAX_SIZE {
        return Err(format!("larger than {} MiB, so not a backup manifest", MAX_SIZE >> 20));
    }
    let text = text_file::read(&path).map_err(|error| error.to_string())?;
    let manifest: Value = serde_json::from_slice(&text).map_err(|error| format!("invalid JSON: {error}"))?;
    if manifest["format"] != FORMAT {
        return Err("not a coreslot backup manifest".into());
    }
    if manifest["version"] != VERSION {
        return Err(format!("version {} is not supported: use a newer coreslot", manifest["version"]));
    }
    let Some(files) = manifest.get("files").filter(|files| !files.is_null()) else { return Ok(None) };
    let parse =
        |(part, number): (&Value, u32)| Part::parse(part).ok_or_else(|| format!("entry {number} of files is invalid"));
    files.as_array().ok_or("files is not a list")?.iter().zip(1..).map(parse).collect::<Result<_>>().map(Some)
}

/// Returns the parts, after checking that they cover every slot exactly once.
pub fn read(folder: &Path) -> Result<Vec<Part>> {
    let parts = read_unchecked(folder)?.ok_or("the backup was not finished: run coreslot cluster backup again")?;
    let mut missing = SlotSet::from_iter(Slot::all());
    for part in &parts {
        if let Some(slot) = part.slots.iter().find(|slot| !missing.remove(*slot)) {
            return Err(format!("slot {} is listed twice", slot.number()));
        }
    }
    if missing.is_empty() { Ok(parts) } else { Err(format!("no file has the slots {missing}")) }
}

/// Replaces the manifest durably. Without `parts`, it marks the backup as unfinished.
pub fn write(directory: &Path, started: &str, parts: Option<&[Part]>) -> io::Result<()> {
    let describe = |Part { name, node, node_id, slots, keys, size, checksum }: &Part| {
        let (slots, crc64) = (slots.to_string(), format!("{checksum:016x}"));
        json!({ "name": name, "node": node, "node_id": node_id, "slots": slots, "keys": keys, "size": size, "crc64": crc64 })
    };
    let files = parts.map(|parts| Vec::from_iter(parts.iter().map(describe)));
    let text = format!("{:#}\n", json!({ "format": FORMAT, "version": VERSION, "started": started, "files": files }));
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    // The directory entries of the RDB files must be durable before the manifest that lists them.
    folder::sync(directory)?;
    file.persist(directory.join(NAME))?;
    folder::sync(directory)
}
