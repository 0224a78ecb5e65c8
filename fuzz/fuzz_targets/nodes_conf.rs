//! Fuzzes the nodes.conf parser. It must not panic, and a parsed file must survive a save and reload. The input is the file
//! itself or, if its first byte is 0x80 or above, a list of mutations to a valid file.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run nodes_conf`.
#![no_main]

use coreslot::cluster::Cluster;
use coreslot::cluster::now::Now;
use coreslot::cluster::options::Options;
use libfuzzer_sys::fuzz_target;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

const VALID_FILE: &str = "\
aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 10.0.0.1:7000@17000,host-1 myself,master - 0 1 3 connected 0-7 9 [11->-bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb]
bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb 10.0.0.2:7000@17000 master,fail? - 5 1 2 connected 10 12-20 [21-<-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa]
cccccccccccccccccccccccccccccccccccccccc 10.0.0.3:7000@17000,,tls-port=0,shard-id=dddddddddddddddddddddddddddddddddddddddd slave,nofailover aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0 1 3 disconnected
eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee :0@0 slave,fail,noaddr bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb 1 1 0 connected
vars currentEpoch 3 lastVoteEpoch 2
";

const NOW: Now = Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000_000 };

fuzz_target!(|bytes: &[u8]| {
    let text = match bytes {
        [0x80..=0xFF, changes @ ..] => changed(changes),
        text => String::from_utf8_lossy(text).into_owned(),
    };
    let Ok(cluster) = load(&text) else { return };
    let written = cluster.nodes_conf();
    let again = load(&written).unwrap_or_else(|error| panic!("{error}: {written}"));
    assert_eq!(again.nodes_conf(), written);
});

fn load(text: &str) -> Result<Cluster, coreslot::cluster::load::LoadError> {
    let options = Options { port: 7000, ..Options::default() };
    Cluster::load(options, Xoshiro256PlusPlus::seed_from_u64(1), text, NOW)
}

/// Mutates the valid file. Each mutation is a two-byte offset and a byte to write or insert; a byte above 0x7F deletes instead.
fn changed(changes: &[u8]) -> String {
    let mut text = VALID_FILE.as_bytes().to_vec();
    for change in changes.as_chunks::<3>().0 {
        let offset = usize::from(u16::from_be_bytes([change[0], change[1]]));
        let (offset, insert) = (offset % text.len(), offset & 0x8000 != 0);
        match change[2] {
            0x80.. => _ = text.remove(offset),
            byte if insert => text.insert(offset, byte),
            byte => text[offset] = byte,
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}
