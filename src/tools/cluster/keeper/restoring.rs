//! Loads the backup of `--restore` into a new cluster, however often that is interrupted.
//!
//! The choice of a backup is stored in the keeper's Secret before clients can write, and as a [`Mark`] in the data before the first
//! key is restored. The Secret ends with the Helm release, but the mark stays on the volumes.

use super::api::{Api, SecretData};
use crate::tools::Result;
use crate::tools::archive::fetch::newest_of_series;
use crate::tools::archive::location::Location;
use crate::tools::archive::series::Backup;
use crate::tools::cluster::mark::Mark;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::cluster::router::Router;
use crate::tools::cluster::{invoke, restore};
use crate::tools::guard::{self, Permit, Step};
use crate::tools::progress::{in_parallel, print};
use clap::ArgMatches;
use std::path::Path;
use std::time::{Duration, Instant};

/// A key of the keeper's Secret: the chosen backup.
const RESTORING: &str = "restoring";
/// A key that exists once the cluster has been formed and restored.
const FORMED: &str = "formed";
/// The pause after a failed restore doubles from the first of these to the second, because each attempt downloads the backup.
const MIN_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

pub fn is_formed(state: &SecretData) -> bool {
    state.contains_key(FORMED)
}

struct Failure {
    error: String,
    at: Instant,
    backoff: Duration,
}

pub struct Restoring<'a> {
    api: &'a Api,
    secret: String,
    options: &'a ArgMatches,
    failure: Option<Failure>,
}

impl<'a> Restoring<'a> {
    pub fn new(api: &'a Api, secret: String, options: &'a ArgMatches) -> Restoring<'a> {
        Restoring { api, secret, options, failure: None }
    }

    /// Runs before the cluster is formed. Returns the backup to load, unless the volumes have keys that no stored choice explains.
    /// `absent` is why some pod is not among `members`.
    pub fn choose(&self, state: &SecretData, members: &[&Member], absent: Option<&String>) -> Result<Option<Mark>> {
        let Some(source) = self.options.get_one::<String>("restore") else { return Ok(None) };
        match state.get(RESTORING).and_then(|stored| Mark::from_json(stored)) {
            Some(stored) if stored.source == *source => return Ok(Some(stored)),
            Some(_) => {}
            None => {
                absent.cloned().map_or(Ok(()), Err)?;
                let may_have_keys = |member: &&Member| member.info().map(|it| it.keys() + it.number("loading") > 0);
                if in_parallel(members, may_have_keys)?.contains(&true) {
                    return Ok(None);
                }
            }
        }
        self.choose_newest(source).map(Some)
    }

    /// The choice is stored, because the new cluster's own backups may join the series.
    fn choose_newest(&self, source: &str) -> Result<Mark> {
        let newest = newest_of_series(&Location::parse(Path::new(source))?, Backup::is_complete)?;
        let mark = Mark { source: source.into(), folder: newest.map_or(source.into(), |newest| newest.to_string()) };
        self.api.update_secret(&self.secret, &[(RESTORING.into(), mark.to_json().into())].into())?;
        Ok(mark)
    }

    /// Runs once the cluster of `entry` has its shape. Loads the `chosen` or the unfinished backup, and records the success.
    pub fn finish(&mut self, chosen: Option<Mark>, entry: &str, access: &Access) -> Result {
        let entry = access.member(entry)?;
        let primaries = || Router::new(&entry).map(|router| router.primaries().to_vec());
        if let Some(source) = self.options.get_one::<String>("restore") {
            let wanted = match (chosen, Mark::find(&primaries()?)?) {
                (Some(chosen), _) => Some(chosen),
                (None, Some(unfinished)) if unfinished.source == *source => Some(unfinished),
                (None, Some(_)) => Some(self.choose_newest(source)?),
                (None, None) => None,
            };
            match wanted {
                Some(mark) => {
                    self.restore(&mark, &entry, &primaries()?)?;
                    Mark::clear(&primaries()?)?;
                }
                None => print("warning: the volumes already have keys, so the backup is not restored"),
            }
        }
        let permit = guard::permit(self.options.get_flag("force"), || {
            // Without keys, nothing is partial: the operator may give up a backup that cannot be loaded.
            let primaries = primaries()?;
            let has_keys = in_parallel(&primaries, Member::has_keys)?.contains(&true);
            Ok(Step::SkipRestore { unfinished: Mark::find(&primaries)?.filter(|_| has_keys).map(|mark| mark.folder) })
        })?;
        self.record(permit, &primaries()?)
    }

    fn record(&self, _: Permit, primaries: &[Member]) -> Result {
        Mark::clear(primaries)?;
        self.api.update_secret(&self.secret, &[(FORMED.into(), b"yes".into())].into())
    }

    fn restore(&mut self, mark: &Mark, entry: &Member, primaries: &[Member]) -> Result {
        if let Some(failure) = self.failure.as_ref().filter(|failure| failure.at.elapsed() < failure.backoff) {
            return Err(failure.error.clone());
        }
        mark.set(primaries).map_err(|error| format!("the restore cannot begin: {error}"))?;
        print(format!("restoring {}", mark.folder));
        let words = vec![entry.to_string(), mark.folder.clone()];
        invoke((restore::command, restore::run), words, self.options, entry.access()).map_err(|error| {
            let backoff = self.failure.as_ref().map_or(MIN_BACKOFF, |last| (2 * last.backoff).min(MAX_BACKOFF));
            let error = format!("{error}. The restore is repeated after {} s", backoff.as_secs());
            self.failure = Some(Failure { error: error.clone(), at: Instant::now(), backoff });
            error
        })
    }
}
