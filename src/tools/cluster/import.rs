//! `coreslot cluster import`: copies a live server or cluster. It never writes to the source.

mod checks;
mod copier;
mod erase;
mod feed;
mod follower;
mod handover;
mod live;

use super::capacity::{Watch, data_size};
use super::census::{Census, Selection, check_database, memory_shortfalls};
use super::compare::Comparison;
use super::compare::dialect::check_holds_data;
use super::compatibility::{find_unsupported, version_problem};
use super::download::{Offer, request_snapshot};
use super::formats::check_values;
use super::member::{Access, Member};
use super::router::Router;
use super::settings::warn_of_changes;
use super::survey::Survey;
use super::upload::upload;
use super::{Result, any_node, force, option, refuse, seconds, switch, value};
use crate::base::limits::SLOTS;
use crate::data::command::spec::flag;
use crate::slot::set::SlotSet;
use crate::tools::archive::file::DataFile;
use crate::tools::guard::Permit;
use crate::tools::progress::{POLL_INTERVAL, Progress, in_parallel, print};
use clap::{ArgMatches, Command};
use copier::{Copier, MAX_KEYS_PER_COPY, Origin};
use feed::Feed;
use follower::Follower;
use handover::{Lockouts, Stage, wait_for_replicas};
use live::Live;

pub fn command() -> Command {
    Command::new("import")
        .about("Copy a live standalone server or cluster into an empty cluster or group, and follow its writes")
        .arg(any_node().help("Any node of the new cluster, which receives the data"))
        .arg(option("from", "HOST:PORT", "A standalone primary, or any node of a cluster").required(true))
        .arg(seconds("until-idle", "", "Finish after this long without writes, instead of asking").default_value(None))
        .arg(switch("erase-target", "First delete all keys of the target, such as those of an interrupted import"))
        .arg(switch("yes", "Do not ask before erasing the target"))
        .arg(switch("scan", "Copy by SCAN and DUMP even if PSYNC is allowed. Writes to the source must stop first"))
        .arg(switch("no-compare", "Do not read and compare all keys"))
        .arg(switch("ignore-users", "Do not check that the target has the users of the source"))
        .args(Selection::arguments())
        .arg(force())
        .args(Access::source_arguments().map(|argument| argument.help_heading("Connection options for the source")))
}

struct Import<'a> {
    options: &'a ArgMatches,
    source: Router,
    target: Router,
    selection: Selection,
}

/// The verified snapshots of all source primaries, and their replication streams.
struct Replicas {
    followers: Vec<Follower>,
    files: Vec<DataFile>,
    census: Census,
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let entry = access.server(&value::<String>(options, "cluster"))?;
    if !entry.is_cluster() {
        return Err(format!(
            "{entry} is not a cluster node: the target needs cluster-enabled yes, or group-name. {}",
            erase::SWAP_HINT
        ));
    }
    let source = Router::new(&Access::from_source_options(options).server(&value::<String>(options, "from"))?)?;
    let import = Import { options, source, target: Router::new(&entry)?, selection: Selection::from_options(options) };
    let (keys, bytes) = import.check_source()?;
    let erases = checks::keys(&import.target)? > 0;
    let consent = erases.then(|| erase::authorize(options, &import.source, &import.target)).transpose()?;
    match (keys, "the source has no keys to copy: check --from and --db") {
        (0, problem) if erases => refuse(options, vec![problem.into()])?,
        (0, problem) => print(format!("warning: {problem}")),
        _ => {}
    }
    import.check_compatibility()?;
    let replicas = if options.get_flag("scan") || options.get_flag("dry-run") { None } else { import.replicate()? };
    let problems = match &replicas {
        Some(Replicas { census, files, .. }) => {
            [census.problems(&import.target, true)?, census.rejections(files, &import.selection, &import.target)?]
                .concat()
        }
        None => {
            let share = |slots: &SlotSet| bytes * slots.len() as u64 / SLOTS as u64;
            [import.check_types()?, memory_shortfalls(&import.target, true, share)?].concat()
        }
    };
    refuse(options, problems)?;
    if options.get_flag("dry-run") {
        let (first, shards) = (if erases { "erase the target, then " } else { "" }, import.target.primaries().len());
        print(format!("would {first}copy {keys} keys to {shards} shards"));
        return Ok(());
    }
    if replicas.is_some() && !options.contains_id("until-idle") {
        live::check_input()?;
    }
    let permit = consent.map(|consent| erase::permit(options, consent, &import.source, &import.target)).transpose()?;
    let remedy = "The copy is incomplete: do not switch, and run the command again with --erase-target";
    import.copy(replicas, permit).map_err(|error| format!("{error}. {remedy}"))?;
    let remedy = "All data was copied: switch the clients once that is fixed, without importing again";
    import.check_handover().map_err(|error| format!("{error}. {remedy}"))?;
    let keys = checks::keys(&Router::new(&entry)?)?;
    let address = if entry.is_group() { &import.target.primaries()[0] } else { &entry };
    print(format!("the import is complete, with {keys} keys. Switch the clients to {address} now"));
    Ok(())
}

impl Import<'_> {
    /// Validates the source. Returns the number of keys to copy and their estimated size in bytes.
    fn check_source(&self) -> Result<(u64, u64)> {
        let (mut total, mut bytes) = (0, 0);
        for node in self.source.primaries() {
            let info = node.info()?;
            check_holds_data(node, &info)?;
            if self.target.primaries().iter().any(|own| own.id == node.id) {
                return Err(format!("{node} belongs to the target: name another server after --from"));
            }
            if info.text("role") == "slave" {
                let (host, port) = (info.text("master_host"), info.text("master_port"));
                return Err(format!("{node} is a replica: import from its primary, {host}:{port}"));
            }
            if node.is_cluster() {
                node.myself()?.check()?;
            }
            for (db, keys) in info.databases() {
                let Some(target_db) = self.selection.target_db(db) else {
                    print(format!("skipping database {db} of {node}, with {keys} keys"));
                    continue;
                };
                check_database(&self.target, target_db)?;
                (total, bytes) = (total + keys, bytes + data_size(&info) / info.keys() * keys);
            }
        }
        Ok((total, bytes))
    }

    /// Fails if the target could not take the source's data or clients.
    fn check_compatibility(&self) -> Result {
        let Import { source, target, .. } = self;
        let mut problems = self.user_problems(&Survey::take(&target.primaries()[0])?);
        let mut has_scripts = false;
        for node in source.primaries() {
            let info = node.info()?;
            problems.extend(version_problem(node, &info));
            has_scripts |= info.number("number_of_cached_scripts") > 0;
        }
        if has_scripts {
            print("warning: cached scripts are not copied: clients must load them again after a NOSCRIPT error");
        }
        problems.extend(checks::dump_problems(source, target)?);
        problems.extend(checks::library_problems(source, target)?);
        // Pair the nodes so that each occurs at least once.
        let pairs = source.primaries().iter().cycle().zip(target.primaries().iter().cycle());
        warn_of_changes(&Vec::from_iter(pairs.take(source.primaries().len().max(target.primaries().len()))))?;
        refuse(self.options, problems)
    }

    /// Returns the lockouts that must be fixed, and warns of the others.
    fn user_problems(&self, target: &Survey) -> Vec<String> {
        if self.options.get_flag("ignore-users") {
            return Vec::new();
        }
        let copies = target.nodes().iter().filter(|node| !node.row.is_witness());
        let copies = Vec::from_iter(copies.flat_map(|node| &node.member));
        let lockouts = Lockouts::find(self.source.primaries(), &copies, self.options.get_one("from-user"));
        lockouts.warnings.iter().for_each(|warning| print(format!("warning: {warning}")));
        lockouts.problems.iter().map(|problem| format!("{problem}, or use --ignore-users")).collect()
    }

    /// Fails unless the clients can switch. The users are compared again, because an import can take hours.
    fn check_handover(&self) -> Result {
        let target = Survey::take(&self.target.primaries()[0])?;
        let mut problems = self.user_problems(&target);
        problems.extend(wait_for_replicas(&target, Stage::Cutover).err());
        refuse(self.options, problems)
    }

    /// Checks the types of the keys without a snapshot. Returns the reasons why a Redis or Valkey target would reject some.
    fn check_types(&self) -> Result<Vec<String>> {
        for node in self.source.primaries().iter().filter(|_| !self.selection.skips_unsupported) {
            if let Some((db, key, kind)) = find_unsupported(node, self.selection.db)? {
                self.selection.skip(db, &key, &format!("of type {kind}"))?;
            }
        }
        let check = |node| check_values(node, &self.target.primaries()[0], |_| true).err();
        Ok(self.source.primaries().iter().filter_map(check).collect())
    }

    /// Downloads and verifies a snapshot of each source primary, and starts receiving its replication stream. Returns `None` if
    /// any primary forbids replication.
    fn replicate(&self) -> Result<Option<Replicas>> {
        let started = in_parallel(&Vec::from_iter(self.source.shards()), |(node, slots)| {
            let download = match request_snapshot(node, true, || Ok(()))? {
                Offer::Snapshot(download) => download,
                Offer::Forbidden(error) => {
                    print(format!("{node} does not allow replication: {error}"));
                    return Ok(None);
                }
            };
            let (offset, (feed, file)) = (download.position.1, Feed::start(node, download)?);
            Ok(Some((Follower::new(node, slots.clone(), feed, offset)?, file)))
        })?;
        let Some((followers, files)) = started.into_iter().collect::<Option<(Vec<_>, Vec<_>)>>() else {
            return Ok(None);
        };
        Ok(Some(Replicas { followers, census: Census::take(&files, &self.selection)?, files }))
    }

    fn copy(&self, replicas: Option<Replicas>, erasure: Option<Permit>) -> Result {
        let Import { options, source, target, selection } = self;
        let (evicted, writes) = (checks::evictions(source)?, checks::calls(source, [flag::WRITE]));
        let new_comparison = || {
            Comparison::new([source.clone(), target.clone()], selection.clone()).map(Comparison::without_expiry_delay)
        };
        let mut comparison = (!options.get_flag("no-compare")).then(new_comparison).transpose()?;
        let (mut copier, is_live) = (Copier::new(target.clone(), selection.clone()), replicas.is_some());
        if !is_live && writes.is_none() {
            print("warning: writes to the source cannot be detected, because it refuses INFO commandstats");
        }
        // Load the libraries before erasing, in case the target rejects one.
        copier.copy_libraries(source)?;
        if let Some(permit) = erasure {
            target.primaries().iter().try_for_each(|node| flush(&permit, node))?;
        }
        let mut watch = Watch::start(target.primaries(), options.get_flag("force"))?;
        let followers = match replicas {
            Some(Replicas { followers, files, census }) => {
                print(format!("copied {} keys", upload(&files, &census, selection, target, true, &mut watch)?.0));
                for command in census.definitions() {
                    copier.definitions().push(&String::from_utf8_lossy(&command[0]).to_lowercase(), command);
                }
                copier.copy_definitions()?;
                followers
            }
            None => self.scan(&mut copier, &mut watch).map(|()| Vec::new())?,
        };
        let mut live = Live::new(followers, &mut copier, &mut watch);
        live.catch_up()?;
        let check_idle = || match is_live || options.get_flag("force") || checks::calls(source, [flag::WRITE]) == writes
        {
            true => Ok(()),
            false => Err("the source was written to during the copy: stop its writers".to_owned()),
        };
        check_idle()?;
        let suspects = comparison.as_mut().map(|comparison| live.compare_all(comparison)).transpose()?;
        wait_for_replicas(&Survey::take(&target.primaries()[0])?, Stage::Copied)?;
        if is_live {
            live.catch_up()?;
            live.wait_for_idle(options.get_one("until-idle").copied())?;
            live.complete(new_comparison)?;
        }
        comparison.as_mut().zip(suspects).map_or(Ok(()), |(comparison, keys)| live.compare_again(comparison, keys))?;
        comparison.iter().flat_map(Comparison::warnings).for_each(|warning| print(format!("warning: {warning}")));
        self.compare_counts(&mut live).and_then(|()| check_idle())?;
        if let count @ 1.. = checks::evictions(source)?.saturating_sub(evicted) {
            print(format!("warning: the source is full, and has evicted {count} keys meanwhile"));
        }
        copier.copy_libraries(source)?;
        watch.finish()
    }

    fn compare_counts(&self, live: &mut Live<'_>) -> Result {
        // Retry, because the source and the target may delete a hash at different times after its last field expires.
        const ATTEMPTS: usize = 60;
        let mut problem = String::new();
        for _ in 0..ATTEMPTS {
            live.catch_up()?;
            let (expected, found) = (
                checks::permanent_keys(&self.source, self.selection.db)?,
                checks::permanent_keys(&Router::new(&self.target.primaries()[0])?, None)?,
            );
            if found == expected || found < expected && self.selection.skips_unsupported {
                return Ok(());
            }
            problem = format!("the source has {expected} keys without a TTL, but the target has {found}");
            std::thread::sleep(POLL_INTERVAL);
        }
        refuse(self.options, vec![problem])
    }

    fn scan(&self, copier: &mut Copier, watch: &mut Watch) -> Result {
        print("warning: copying by SCAN and DUMP. WRITES TO THE SOURCE MUST STOP, because they are not copied");
        if !super::indexes::names(&self.source.primaries()[0]).is_empty() {
            print("warning: search indexes can only be copied by replication: create them on the target");
        }
        let (mut count, mut progress) = (0, Progress::start());
        for node in self.source.primaries() {
            let origin = Origin::new(node)?;
            for (db, _) in node.info()?.databases().filter(|(db, _)| self.selection.target_db(*db).is_some()) {
                node.scan(db, |keys| {
                    keys.chunks(MAX_KEYS_PER_COPY).try_for_each(|keys| copier.copy(&origin, db, keys).map(drop))?;
                    count += keys.len();
                    progress.report(&format!("{count} keys copied, now from {node}"));
                    watch.poll()
                })?;
            }
        }
        Ok(())
    }
}

fn flush(permit: &Permit, node: &Member) -> Result {
    print(format!("erasing {node}"));
    node.call_permitted(permit, "FLUSHALL SYNC")
}
