//! The scripts that a core knows, by their SHA-1, and what their first line says about them.

use super::engine::Engine;
use super::native::SCRIPT_SOURCE;
use crate::data::script::registration::{Flags, Kept};
use crate::resp::Error;
use hashbrown::HashMap;
use std::sync::Arc;

/// A script's SHA-1, in 40 lower-case hex digits.
pub type Sha = [u8; 40];

/// One script.
pub struct Script {
    /// Its text.
    pub body: Arc<[u8]>,
    /// What it says of itself.
    pub flags: Flags,
    /// It, compiled, once it was needed.
    function: Option<Kept>,
}

/// All of them.
#[derive(Default)]
pub struct Known {
    scripts: HashMap<Sha, Script>,
    bytes: usize,
    /// Their names by their texts: EVAL finds one much sooner than it could compute it.
    names: HashMap<Arc<[u8]>, Sha>,
}

/// The SHA-1 of a script's text.
pub fn sha_of(body: &[u8]) -> Sha {
    let mut sha = [0; 40];
    sha.copy_from_slice(sha1_smol::Sha1::from(body).digest().to_string().as_bytes());
    sha
}

impl Known {
    /// Returns how many there are.
    pub fn len(&self) -> usize {
        self.scripts.len()
    }

    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.scripts.is_empty()
    }

    /// Returns their texts.
    pub fn bodies(&self) -> impl Iterator<Item = Arc<[u8]>> {
        self.scripts.values().map(|script| script.body.clone())
    }

    /// Bytes they take, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether it knows the script of this SHA-1, in any case.
    pub fn has(&self, sha: &[u8]) -> bool {
        self.find(sha).is_some()
    }

    /// The script of this SHA-1, in any case.
    pub fn find(&self, sha: &[u8]) -> Option<(Sha, &Script)> {
        let mut sha: Sha = sha.try_into().ok()?;
        sha.make_ascii_lowercase();
        self.scripts.get(&sha).map(|script| (sha, script))
    }

    /// Returns the SHA-1 of a script's text.
    pub fn name_of(&self, body: &[u8]) -> Sha {
        self.names.get(body).copied().unwrap_or_else(|| sha_of(body))
    }

    /// Takes a script in that another core has compiled.
    pub fn learn(&mut self, body: Arc<[u8]>) {
        if let Ok((flags, _)) = shebang(&body) {
            self.insert(sha_of(&body), Script { body, flags, function: None });
        }
    }

    /// Compiles a script and takes it in. Returns whether it is new, too.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn load(&mut self, engine: &Engine, body: &[u8]) -> Result<(Sha, bool), Error> {
        if let Some(sha) = self.names.get(body) {
            return Ok((*sha, false));
        }
        let sha = sha_of(body);
        let (flags, start) = shebang(body)?;
        let function = compile(engine, &body[start..])?;
        self.insert(sha, Script { body: body.into(), flags, function: Some(function) });
        Ok((sha, true))
    }

    /// A script ready to run.
    ///
    /// # Errors
    /// When it can't be compiled here, though it could be elsewhere: there is no memory.
    pub fn function(&mut self, engine: &Engine, sha: &Sha) -> Result<(Kept, Flags), Error> {
        let Some(script) = self.scripts.get_mut(sha) else {
            return Err(Error::new("NOSCRIPT No matching script. Please use EVAL."));
        };
        let function = match &mut script.function {
            Some(function) => function,
            none => {
                let (_, start) = shebang(&script.body)?;
                none.insert(compile(engine, &script.body[start..])?)
            }
        };
        Ok((function.clone(), script.flags))
    }

    /// Drops the compiled functions, which belong to an interpreter that is being replaced.
    pub fn forget_compiled(&mut self) {
        self.scripts.values_mut().for_each(|script| script.function = None);
    }

    fn insert(&mut self, sha: Sha, script: Script) {
        let bytes = script.body.len() + size_of::<Script>() + size_of::<Sha>() + size_of::<(Arc<[u8]>, Sha)>();
        self.names.insert(script.body.clone(), sha);
        if self.scripts.insert(sha, script).is_none() {
            self.bytes += bytes;
        }
    }
}

fn compile(engine: &Engine, text: &[u8]) -> Result<Kept, Error> {
    engine
        .compile_and_keep(text, SCRIPT_SOURCE)
        .map_err(|problem| Error::Bytes([b"ERR Error compiling script (new function): ", &*problem].concat()))
}

/// Returns what a script's first line says of it, and where Lua's part begins: at the end of that line, so that lines keep
/// their numbers.
pub fn shebang(body: &[u8]) -> Result<(Flags, usize), Error> {
    if !body.starts_with(b"#!") {
        return Ok((Flags::COMPATIBLE, 0));
    }
    let Some(end) = memchr::memchr(b'\n', body) else { return Err(Error::new("ERR Invalid script shebang")) };
    let line = body[..end].trim_ascii_end();
    let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case(b"#!lua") {
        return Err(Error::Bytes([b"ERR Unexpected engine in script shebang: ", &engine[2..]].concat()));
    }
    let mut flags = Flags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(Error::Bytes([b"ERR Unknown lua shebang option: ", word].concat()));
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
    fn the_first_line_says_what_a_script_may_do() {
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
    fn a_script_is_known_by_its_sha_in_any_case() {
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
