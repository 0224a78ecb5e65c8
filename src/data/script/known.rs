//! One core's view of the script cache. The scripts' source texts are shared by all cores of the node, and each core keeps its
//! own bounded cache of compiled scripts.
//!
//! A text can be evicted while a core still has the script compiled. Running the script on that core caches the text again, so
//! that every core can run it.

use super::engine::Engine;
use super::native::SCRIPT_SOURCE;
use super::texts::{Gauge, Texts};
use crate::registration::{Flags, Kept};
use coreslot_base::hash::HashMap;
use coreslot_resp::Error;
use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

pub use super::texts::{Script, Sha};

/// The maximum total [`weight`] of the scripts that one core caches.
const MAX_WEIGHT: usize = 2 << 20;

struct Compiled {
    script: Script,
    function: Kept,
    /// The value of `Known::uses` when this script was last used. It determines the LRU order.
    last_used: u64,
    /// The value of `Gauge::Version` when this script was last used. If the gauge still has this value, the script's text has not
    /// been evicted.
    version: Option<u64>,
}

impl Compiled {
    fn weight(&self) -> usize {
        weight(&self.script)
    }
}

/// Approximates a script's size. The cap keeps a few very large scripts from displacing each other on every call.
fn weight(script: &Script) -> usize {
    (script.body.len() + 512).min(MAX_WEIGHT / 16)
}

/// A cache of the flags and SHA-1s of scripts that this core forwards to other cores without compiling them. It avoids locking
/// the shared texts or computing a SHA-1 on each call.
#[derive(Default)]
struct Routed {
    flags: HashMap<Sha, Flags>,
    names: HashMap<Arc<[u8]>, Sha>,
    weight: usize,
}

impl Routed {
    fn fetch(&mut self, texts: &Texts, sha: Sha) -> Option<Flags> {
        let script = texts.get(&sha)?;
        if self.weight >= MAX_WEIGHT {
            *self = Routed::default();
        }
        self.weight += weight(&script);
        self.flags.insert(sha, script.flags);
        self.names.insert(script.body, sha);
        Some(script.flags)
    }
}

/// The cached scripts.
#[derive(Default)]
pub struct Known {
    texts: Texts,
    compiled: HashMap<Sha, Compiled>,
    /// Maps the text of each compiled script to its SHA-1. For EVAL, this lookup is much faster than computing the SHA-1.
    names: HashMap<Arc<[u8]>, Sha>,
    weight: usize,
    routed: RefCell<Routed>,
    uses: u64,
    /// The value of [`Gauge::Flushes`] when `compiled` was last cleared. If the gauge has changed since, `compiled` is stale.
    flushes: u64,
}

/// Computes the SHA-1 of a script's text.
pub fn sha_of(body: &[u8]) -> Sha {
    let mut sha = [0; 40];
    sha.copy_from_slice(sha1_smol::Sha1::from(body).digest().to_string().as_bytes());
    sha
}

impl Known {
    /// Creates one core's view of the script texts that all cores share.
    #[doc(hidden)]
    pub fn new(texts: Texts) -> Known {
        Known { texts, ..Known::default() }
    }

    #[doc(hidden)]
    pub fn texts(&self) -> &Texts {
        &self.texts
    }

    /// Returns the number of cached scripts.
    pub fn len(&self) -> usize {
        self.texts.count()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the texts of the cached scripts.
    pub fn bodies(&self) -> impl Iterator<Item = Arc<[u8]>> {
        self.texts.bodies().into_iter()
    }

    /// Returns the approximate memory usage of the cached scripts, in bytes.
    pub fn bytes(&self) -> usize {
        self.texts.gauge(Gauge::Bytes) as usize
    }

    /// Returns whether every core can run the script with this SHA-1 (case-insensitive).
    pub fn has(&self, sha: &[u8]) -> bool {
        normalized(sha).is_some_and(|sha| self.texts.get(&sha).is_some())
    }

    /// Returns the script with this SHA-1 (case-insensitive).
    pub fn find(&self, sha: &[u8]) -> Option<(Sha, Cow<'_, Script>)> {
        let sha = normalized(sha)?;
        match self.compiled.get(&sha).filter(|_| self.is_current()) {
            Some(compiled) => Some((sha, Cow::Borrowed(&compiled.script))),
            None => Some((sha, Cow::Owned(self.texts.get(&sha)?))),
        }
    }

    /// Returns the SHA-1 of a script's text, without recomputing it if this core has it cached.
    pub fn name_of(&self, body: &[u8]) -> Sha {
        let mut routed = self.routed.borrow_mut();
        self.names.get(body).or_else(|| routed.names.get(body)).copied().unwrap_or_else(|| {
            let sha = sha_of(body);
            routed.fetch(&self.texts, sha);
            sha
        })
    }

    /// Returns the flags of the script with this SHA-1. They may still be returned after the script has been evicted.
    #[doc(hidden)]
    pub fn flags_of(&self, sha: &[u8]) -> Option<Flags> {
        let (sha, mut routed) = (normalized(sha)?, self.routed.borrow_mut());
        let compiled = self.compiled.get(&sha).map(|compiled| compiled.script.flags);
        compiled.or_else(|| routed.flags.get(&sha).copied()).or_else(|| routed.fetch(&self.texts, sha))
    }

    /// Caches a text without compiling it.
    pub fn learn(&mut self, body: Arc<[u8]>) {
        if let Ok((flags, _)) = shebang(&body) {
            self.texts.put(sha_of(&body), &Script { body, flags }, false, self.texts.gauge(Gauge::Flushes));
        }
    }

    /// Compiles and caches a script. Returns its SHA-1, and whether the script is new to the cache.
    ///
    /// # Errors
    /// If it does not compile.
    pub fn load(&mut self, engine: &Engine, body: &[u8]) -> Result<(Sha, bool), Error> {
        self.forget_flushed();
        if let Some(sha) = self.names.get(body) {
            return Ok((*sha, false));
        }
        let (sha, (flags, _)) = (sha_of(body), shebang(body)?);
        let cached = self.texts.get(&sha);
        let is_new = cached.is_none();
        self.insert(engine, sha, cached.unwrap_or_else(|| Script { body: body.into(), flags }))?;
        Ok((sha, is_new))
    }

    /// Exempts a script that was just loaded from eviction.
    #[doc(hidden)]
    pub fn pin(&mut self, sha: &Sha) {
        self.texts.put(*sha, &self.compiled[sha].script, true, self.flushes);
    }

    /// Returns the compiled function and the flags of the script with this SHA-1, compiling it if necessary.
    ///
    /// # Errors
    /// If it is not cached, or does not compile.
    pub fn function(&mut self, engine: &Engine, sha: &Sha) -> Result<(Kept, Flags), Error> {
        self.forget_flushed();
        self.loaded_function(engine, sha)
    }

    /// Like `function`, but does not check whether the cache has been flushed. A call that directly follows `load` therefore
    /// succeeds even if another core flushes the cache in between.
    #[doc(hidden)]
    pub fn loaded_function(&mut self, engine: &Engine, sha: &Sha) -> Result<(Kept, Flags), Error> {
        let Some(compiled) = self.compiled.get_mut(sha) else {
            let script = self.texts.get(sha).ok_or(Error::new("NOSCRIPT No matching script. Please use EVAL."))?;
            return self.insert(engine, *sha, script);
        };
        self.uses += 1;
        compiled.last_used = self.uses;
        if compiled.version != Some(self.texts.gauge(Gauge::Version)) {
            compiled.version = self.texts.put(*sha, &compiled.script, false, self.flushes);
        }
        Ok((compiled.function.clone(), compiled.script.flags))
    }

    /// Drops this core's compiled scripts. Their texts remain cached.
    pub fn forget_compiled(&mut self) {
        (self.compiled, self.names, self.weight, self.routed) = Default::default();
        self.flushes = self.texts.gauge(Gauge::Flushes);
    }

    fn is_current(&self) -> bool {
        self.flushes == self.texts.gauge(Gauge::Flushes)
    }

    fn forget_flushed(&mut self) {
        if !self.is_current() {
            self.forget_compiled();
        }
    }

    fn insert(&mut self, engine: &Engine, sha: Sha, script: Script) -> Result<(Kept, Flags), Error> {
        if self.weight >= MAX_WEIGHT {
            self.drop_least_used();
            engine.collect_some();
        }
        let (flags, start) = shebang(&script.body)?;
        let function = compile(engine, &script.body[start..])?;
        self.uses += 1;
        self.names.insert(script.body.clone(), sha);
        let version = self.texts.put(sha, &script, false, self.flushes);
        let compiled = Compiled { script, function: function.clone(), last_used: self.uses, version };
        self.weight += compiled.weight();
        // Subtract the weight of any replaced entry, which can exist because two texts can have the same SHA-1.
        self.weight -= self.compiled.insert(sha, compiled).map_or(0, |replaced| replaced.weight());
        Ok((function, flags))
    }

    /// Drops the least recently used compiled scripts until an eighth of the capacity is free, which amortizes the sorting.
    fn drop_least_used(&mut self) {
        let mut order = Vec::from_iter(self.compiled.iter().map(|(sha, compiled)| (compiled.last_used, *sha)));
        order.sort_unstable_by_key(|(last_used, _)| *last_used);
        for (_, sha) in order {
            if self.weight <= MAX_WEIGHT / 8 * 7 {
                break;
            }
            let compiled = self.compiled.remove(&sha).expect("the SHA came from this map");
            self.weight -= compiled.weight();
        }
        self.names.retain(|_, sha| self.compiled.contains_key(sha));
        debug_assert_eq!(self.weight, self.compiled.values().map(Compiled::weight).sum::<usize>());
    }
}

fn normalized(sha: &[u8]) -> Option<Sha> {
    let mut sha: Sha = sha.try_into().ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

fn compile(engine: &Engine, text: &[u8]) -> Result<Kept, Error> {
    engine
        .compile_and_keep(text, SCRIPT_SOURCE)
        .map_err(|problem| Error::Bytes([b"ERR Error compiling script (new function): ", &*problem].concat()))
}

/// Parses a script's shebang line. Returns the flags and the offset of the Lua code. The code starts at the newline that ends the
/// shebang line, so that line numbers are preserved.
pub fn shebang(body: &[u8]) -> Result<(Flags, usize), Error> {
    if !body.starts_with(b"#!") {
        return Ok((Flags::COMPATIBLE, 0));
    }
    let Some(end) = memchr::memchr(b'\n', body) else { return Err(Error::new("ERR Invalid script shebang")) };
    let line = body[..end].trim_ascii_end();
    let mut tokens = line.split(|byte| *byte == b' ').filter(|token| !token.is_empty());
    let engine = tokens.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case(b"#!lua") {
        return Err(Error::Bytes([b"ERR Unexpected engine in script shebang: ", &engine[2..]].concat()));
    }
    let mut flags = Flags::default();
    for token in tokens {
        let Some(names) = token.strip_prefix(b"flags=") else {
            return Err(Error::Bytes([b"ERR Unknown lua shebang option: ", token].concat()));
        };
        for name in names.split(|byte| *byte == b',').filter(|name| !name.is_empty()) {
            match Flags::named(name) {
                Some(flag) => flags.0 |= flag.0,
                None => return Err(Error::Bytes([b"ERR Unexpected flag in script shebang: ", name].concat())),
            }
        }
    }
    Ok((flags, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_sets_flags() {
        let flags = |body: &str| shebang(body.as_bytes()).map(|(flags, _)| flags).map_err(|error| error.to_string());
        assert_eq!(flags("return 1"), Ok(Flags::COMPATIBLE));
        assert_eq!(flags("#!lua\nreturn 1"), Ok(Flags::default()));
        assert_eq!(flags("#!lua flags=no-writes,allow-oom\n"), Ok(Flags(3)));
        assert_eq!(flags("#!lua"), Err("ERR Invalid script shebang".into()));
        assert_eq!(flags("#!perl\n"), Err("ERR Unexpected engine in script shebang: perl".into()));
        assert_eq!(flags("#!lua badger=1\n"), Err("ERR Unknown lua shebang option: badger=1".into()));
        assert_eq!(flags("#!lua flags=x\n"), Err("ERR Unexpected flag in script shebang: x".into()));
    }

    #[test]
    fn eviction_drops_the_least_recently_used_unpinned_text() {
        let (engine, texts) = (Engine::new(|| 0, false).unwrap(), Texts::default());
        let (mut known, other) = (Known::new(texts.clone()), Known::new(texts.clone()));
        let shas = [0, 1, 2, 3].map(|n| known.load(&engine, format!("return {n}").as_bytes()).unwrap().0);
        known.pin(&shas[0]);
        known.function(&engine, &shas[1]).unwrap();
        assert_eq!(other.name_of(b"return 2"), shas[2]);
        while texts.evict_one(0) {}
        assert_eq!([2, 3].map(|n| other.flags_of(&shas[n])), [Some(Flags::COMPATIBLE), None]);
        assert_eq!(shas.map(|sha| other.has(&sha)), [true, true, false, false]);
        known.function(&engine, &shas[2]).unwrap();
        assert!(other.has(&shas[2]), "running a script caches it again");
    }

    #[test]
    fn eval_texts_are_bounded_without_maxmemory() {
        let (engine, mut known) = (Engine::new(|| 0, false).unwrap(), Known::default());
        let bound = coreslot_base::limits::EVAL_TEXTS;
        let load = |known: &mut Known, number: usize| {
            known.load(&engine, format!("return {number} --{}", "x".repeat(bound / 20)).as_bytes()).unwrap().0
        };
        let [pinned, used, unused] = [0, 1, 2].map(|number| load(&mut known, number));
        known.pin(&pinned);
        for number in 3..30 {
            let newest = load(&mut known, number);
            assert!(known.texts().gauge(Gauge::EvictableBytes) <= bound as u64);
            assert!(known.has(&newest));
            assert!(known.has(&used));
            known.function(&engine, &used).unwrap();
        }
        assert!(known.has(&pinned));
        assert!(!known.has(&unused));
        assert!(known.bytes() > bound / 10 * 9, "no more is evicted than necessary");
    }

    #[test]
    fn concurrent_flush_neither_fails_eval_nor_is_undone() {
        let (engine, mut known) = (Engine::new(|| 0, false).unwrap(), Known::default());
        let (sha, _) = known.load(&engine, b"return 1").unwrap();
        known.texts().flush();
        known.pin(&sha);
        assert!(known.loaded_function(&engine, &sha).is_ok());
        assert!(known.find(&sha).is_none() && known.function(&engine, &sha).is_err() && known.bytes() == 0);
    }

    #[test]
    fn sha_lookup_ignores_case() {
        let engine = Engine::new(|| 0, false).unwrap();
        let mut known = Known::default();
        let (sha, new) = known.load(&engine, b"return 1").unwrap();
        assert!(new && known.has(&sha.to_ascii_uppercase()) && !known.has(b"abc"));
        assert!(!known.load(&engine, b"return 1").unwrap().1);
        assert!(known.function(&engine, &sha).is_ok());
        let error = known.load(&engine, b"return {").unwrap_err().to_string();
        assert!(error.starts_with("ERR Error compiling script (new function): user_script:1:"), "{error}");
    }
}
