//! `backup.json`, which lists the files of a backup. `docs/backup.md` has the format.

use super::file::DataFile;
use super::location::Location;
use crate::base::checksum::Checksum;
use crate::base::text_file;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use serde_json::{Value, json};
use std::path::Path;

pub const NAME: &str = "backup.json";
/// The name of a remote manifest until its backup is complete. Remote stores cannot always replace a file.
pub const UNFINISHED: &str = "unfinished.json";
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

    /// Reads the file back without storing it, and compares it with this entry.
    pub fn verify(&self, folder: &Location) -> Result {
        let (file, mut checksum, mut size) = (folder.join(&self.name), Checksum::default(), 0);
        let mut trailer = Vec::<u8>::new();
        file.read("verifying", |block| {
            let (data, rest) = block.split_at(block.len().min(self.size.saturating_sub(size + 8) as usize));
            checksum.update(data);
            trailer.extend(rest.iter().take(8 - trailer.len()));
            size += block.len() as u64;
            Ok(())
        })?;
        let is_equal = (size, checksum.value()) == (self.size, self.checksum) && trailer == self.checksum.to_le_bytes();
        if is_equal { Ok(()) } else { Err(file.explain("it differs from what was written: check the storage")) }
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

/// The contents of a manifest.
pub struct Manifest {
    pub started: String,
    /// What identifies the source: the IDs of all its nodes, an address or a name. Older backups have none.
    pub origin: Vec<String>,
    /// `None` until the backup is complete.
    pub parts: Option<Vec<Part>>,
}

impl Manifest {
    /// Reads the manifest of the finished or unfinished backup in `folder`, whose files are `names`.
    pub fn find(folder: &Location, names: &[String]) -> Result<Option<Manifest>> {
        let Some(name) = names.iter().find(|name| [NAME, UNFINISHED].contains(&name.as_str())) else { return Ok(None) };
        let file = folder.join(name);
        Manifest::parse(file.read_all(MAX_SIZE as usize)?).map(Some).map_err(|error| file.explain(error))
    }

    fn parse(text: Vec<u8>) -> Result<Manifest> {
        let text = text_file::decode(text).map_err(|error| error.to_string())?;
        let manifest: Value = serde_json::from_slice(&text).map_err(|error| format!("invalid JSON: {error}"))?;
        if manifest["format"] != FORMAT {
            return Err("not a coreslot backup manifest".into());
        }
        if manifest["version"] != VERSION {
            return Err(format!("version {} is not supported: use a newer coreslot", manifest["version"]));
        }
        let parse = |(part, number): (&Value, u32)| {
            Part::parse(part).ok_or_else(|| format!("entry {number} of files is invalid"))
        };
        let parts = match &manifest["files"] {
            Value::Null => None,
            files => {
                Some(files.as_array().ok_or("files is not a list")?.iter().zip(1..).map(parse).collect::<Result<_>>()?)
            }
        };
        let origin =
            manifest["origin"].as_array().into_iter().flatten().filter_map(Value::as_str).map(Into::into).collect();
        Ok(Manifest { started: manifest["started"].as_str().unwrap_or_default().into(), origin, parts })
    }

    /// Returns the name of this manifest's file in `folder`.
    pub fn name(&self, folder: &Location) -> &'static str {
        if self.parts.is_none() && matches!(folder, Location::Remote(..)) { UNFINISHED } else { NAME }
    }

    pub fn write(&self, folder: &Location) -> Result {
        let describe = |Part { name, node, node_id, slots, keys, size, checksum }: &Part| {
            let (slots, crc64) = (slots.to_string(), format!("{checksum:016x}"));
            json!({ "name": name, "node": node, "node_id": node_id, "slots": slots, "keys": keys, "size": size, "crc64": crc64 })
        };
        let (Manifest { started, origin, .. }, files) =
            (self, self.parts.as_ref().map(|parts| Vec::from_iter(parts.iter().map(describe))));
        let document =
            json!({ "format": FORMAT, "version": VERSION, "started": started, "origin": origin, "files": files });
        folder.put(self.name(folder), format!("{document:#}\n").as_bytes())
    }
}

/// Returns the parts, after checking that they cover every slot exactly once.
pub fn read(folder: &Path) -> Result<Vec<Part>> {
    let path = folder.join(NAME);
    if DataFile::open(&path)?.size() > MAX_SIZE {
        return Err(format!("larger than {} MiB, so not a backup manifest", MAX_SIZE >> 20));
    }
    let parts = Manifest::parse(std::fs::read(path).map_err(|error| error.to_string())?)?
        .parts
        .ok_or("the backup was not finished: run coreslot cluster backup again")?;
    let mut missing = SlotSet::from_iter(Slot::all());
    for part in &parts {
        if let Some(slot) = part.slots.iter().find(|slot| !missing.remove(*slot)) {
            return Err(format!("slot {} is listed twice", slot.number()));
        }
    }
    if missing.is_empty() { Ok(parts) } else { Err(format!("no file has the slots {missing}")) }
}
