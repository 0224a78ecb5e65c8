//! `loadmodule` lines, which are accepted for the modules that are built in.

/// Logged at startup if the configuration has such a line.
pub const NOTICE: &str = "loadmodule loads no library: JSON, Bloom filters and search are built in. Cuckoo filters and other sketches are not.";

/// A directive's name and value.
type Setting<'a> = (&'static str, &'a [u8]);

/// Returns the settings that correspond to loading the library at `path` with `args`. The library is not opened.
pub fn settings<'a>(path: &[u8], args: &[&'a [u8]]) -> Result<Vec<Setting<'a>>, String> {
    let path = String::from_utf8_lossy(path).to_ascii_lowercase();
    let file = path.rsplit('/').next().unwrap_or_default();
    // A version or platform may follow the name.
    match file.trim_start_matches("lib").split(['.', '-']).next() {
        Some("rejson" | "redisjson" | "json") => Ok(Vec::new()),
        // Its other arguments tune threads, timeouts and garbage collection, which have no counterpart here.
        Some("redisearch" | "search") => {
            let pairs = args.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"DEFAULT_DIALECT"));
            Ok(pairs.map(|pair| ("search-default-dialect", pair[1])).collect())
        }
        Some("redisbloom" | "rebloom") => args.chunks(2).filter_map(|pair| bloom_setting(pair).transpose()).collect(),
        _ => Err("coreslot has no modules other than the built-in JSON (rejson.so, libjson.so), Bloom filters \
                  (redisbloom.so) and search (redisearch.so, libsearch.so). Remove this line if no key or client needs the module"
            .into()),
    }
}

/// Translates an argument of RedisBloom and its value. Those for cuckoo filters are ignored.
fn bloom_setting<'a>(pair: &[&'a [u8]]) -> Result<Option<Setting<'a>>, String> {
    match (&*pair[0].to_ascii_lowercase(), pair.get(1).copied()) {
        (b"error_rate" | b"bf-error-rate", Some(value)) => Ok(Some(("bf-error-rate", value))),
        (b"initial_size" | b"bf-initial-size", Some(value)) => Ok(Some(("bf-initial-size", value))),
        (b"bf-expansion-factor", Some(value)) => Ok(Some(("bf-expansion-factor", value))),
        ([b'c', b'f', b'_' | b'-', ..], Some(_)) => Ok(None),
        _ => Err(format!("Invalid module argument '{}'. Use the bf-* directives", pair[0].escape_ascii())),
    }
}
