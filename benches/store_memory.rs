//! Measures the memory overhead per key, both by the store's accounting and by RSS.
//!
//! `cargo bench --bench store_memory` fills stores with 2 million keys of 16 bytes, then with collections of 2 million
//! elements in total. Under `cargo test`, the counts are much smaller.

use coreslot::base::ids::Db;
use coreslot::contract::settings::EncodingLimits;
use coreslot::data::key::KeyHasher;
use coreslot::data::store::{Deadline, Store, StoreOptions};
use coreslot::data::types::value::Object;
use coreslot::data::types::{EncodingConfig, hash::Hash, set::Set};
use std::time::{Duration, Instant};

const KEY: usize = 16;

fn main() {
    // cargo bench passes --bench, cargo test does not.
    let keys = if std::env::args().any(|argument| argument == "--bench") { 2_000_000 } else { 1000 };
    println!("{keys} keys of {KEY} bytes; bytes per key beyond key and value");
    for value in [8, 64, 256] {
        measure(keys, value);
    }
    println!("collections of {keys} elements of 10 bytes (hashes: fields, and values of 10); bytes per element");
    for elements in [10, 100, 10_000] {
        measure_collections("hashes", keys, elements, |encoding| {
            let mut hash = Hash::new();
            for number in 0..elements {
                hash.set(format!("field{number:05}").as_bytes(), format!("value{number:05}").as_bytes(), encoding);
            }
            Object::Hash(hash)
        });
        measure_collections("sets", keys, elements, |encoding| {
            let mut set = Set::new();
            (0..elements).for_each(|number| _ = set.insert(format!("field{number:05}").as_bytes(), encoding));
            Object::Set(set)
        });
    }
}

fn measure_collections(name: &str, total: usize, elements: usize, make: impl Fn(EncodingConfig<'_>) -> Object) {
    let before = resident();
    let (hasher, limits) = (KeyHasher::new(1), EncodingLimits::default());
    let mut store = Store::new(StoreOptions { databases: 1, hasher, seed: 1 });
    for number in 0..total.div_ceil(elements) {
        let key = format!("key:{number:012}");
        let object = make(EncodingConfig { limits: &limits, hasher });
        store.set_object(Db(0), &hasher.key(key.as_bytes()), object, Deadline::Clear, 1);
    }
    let each = |bytes: usize| bytes as f64 / total as f64;
    println!(
        "{name} of {elements:5}: counted {:5.1}, resident {:5.1}",
        each(store.used_bytes()),
        each(resident().saturating_sub(before))
    );
    // Leak the store, so that the next measurement cannot reuse its memory.
    std::mem::forget(store);
}

fn measure(keys: usize, value: usize) {
    let before = resident();
    let hasher = KeyHasher::new(1);
    let mut store = Store::new(StoreOptions { databases: 1, hasher, seed: 1 });
    let (start, mut slowest) = (Instant::now(), Duration::ZERO);
    let bytes = vec![b'x'; value];
    for number in 0..keys {
        let name = format!("key:{number:012}");
        let set = Instant::now();
        store.set_string(Db(0), &hasher.key(name.as_bytes()), &bytes, Deadline::Clear, 1);
        slowest = slowest.max(set.elapsed());
    }
    let filled = start.elapsed() / keys as u32;
    let overhead = |bytes: usize| bytes as f64 / keys as f64 - (KEY + value) as f64;
    let (counted, rss) = (overhead(store.used_bytes()), overhead(resident() - before));
    let flush = Instant::now();
    store.flush(None);
    let (flush, mut longest, mut more) = (flush.elapsed(), Duration::ZERO, true);
    while more {
        let step = Instant::now();
        more = store.reclaim(1);
        longest = longest.max(step.elapsed());
    }
    println!(
        "values of {value:3}: counted {counted:5.1}, resident {rss:5.1}; SET {filled:?}, the slowest {slowest:?}; \
         flush {flush:?}, longest step of freeing {longest:?}"
    );
}

/// Returns this process's RSS in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("procfs is readable");
    let pages: usize = statm.split(' ').nth(1).expect("the second field").parse().expect("a number");
    pages * 4096
}
