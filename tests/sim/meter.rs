//! Measures the CPU time of the control plane and the packet codec, and the bytes sent.
//!
//! Wall time overestimates CPU time on a busy machine, but the thread's CPU clock is too expensive to read twice per short call.
//! Calls are therefore timed with the wall clock. The totals are then scaled by the ratio of CPU time to wall time over the whole
//! measurement.

use coreslot::cluster::wire::{Body, Packet, codec};
use std::time::{Duration, Instant};

/// Traffic and CPU time, summed over all nodes.
#[derive(Debug)]
pub struct Meter {
    pub packets: u64,
    pub bytes: u64,
    /// Time spent in the control planes.
    pub planes: Duration,
    /// The number of nodes.conf saves.
    pub saves: u64,
    /// Time spent encoding and decoding packets.
    pub codec: Duration,
    scratch: Vec<u8>,
    began: (Instant, Duration),
}

/// Returns this thread's CPU time.
fn thread_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("procfs is readable");
    Duration::from_nanos(text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("a number"))
}

/// The sampling interval: only one in this many packets is encoded and decoded.
const SAMPLE_INTERVAL: u64 = 16;

/// Returns the encoded size of a packet, without gossip extensions.
fn length(packet: &Packet) -> u64 {
    2256 + match &packet.body {
        Body::Gossip { entries, .. } => 104 * entries.len() as u64,
        Body::Fail(_) => 40,
        Body::Update { .. } => 2096,
        Body::OpenSlots(open) => 13 + 44 * open.per_key.len() as u64 + 2088 * u64::from(open.offer.is_some()),
        Body::OpenSlotsKnown | Body::TakeOver | Body::StepDown => 13,
        Body::ContactRequest(_) => 53,
        Body::ContactReply(..) => 54,
        _ => 0,
    }
}

/// Returns the resident set size of this process.
pub fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").expect("procfs is readable");
    4096 * text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("a number")
}

impl Meter {
    pub fn new() -> Meter {
        let zero = Duration::ZERO;
        let began = (Instant::now(), thread_time());
        Meter { packets: 0, bytes: 0, planes: zero, saves: 0, codec: zero, scratch: Vec::new(), began }
    }

    /// Stops the measurement, and converts the measured wall times to CPU times.
    pub fn stop(&mut self) {
        let (wall, thread) = self.began;
        let cpu_share = (thread_time() - thread).as_secs_f64() / wall.elapsed().as_secs_f64();
        self.planes = self.planes.mul_f64(cpu_share.min(1.0));
        self.codec = self.codec.mul_f64(cpu_share.min(1.0));
    }

    /// Times a call into a control plane.
    pub fn time<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = call();
        self.planes += began.elapsed();
        done
    }

    /// Counts and times the serialization of nodes.conf.
    pub fn save<T>(&mut self, call: impl FnOnce() -> T) -> T {
        self.saves += 1;
        self.time(call)
    }

    /// Returns the total time measured.
    pub fn spent(&self) -> Duration {
        self.planes + self.codec
    }

    /// Counts a packet. Estimates the codec's time and the size of extensions from one packet in `SAMPLE_INTERVAL`.
    pub fn sent(&mut self, packet: &Packet) {
        self.packets += 1;
        self.bytes += length(packet);
        if !self.packets.is_multiple_of(SAMPLE_INTERVAL) {
            return;
        }
        self.scratch.clear();
        let began = Instant::now();
        codec::encode(packet, &mut self.scratch);
        let read = codec::decode(&self.scratch);
        self.codec += began.elapsed() * SAMPLE_INTERVAL as u32;
        assert!(read.is_ok(), "an encoded packet must decode");
        let extensions = (self.scratch.len() as u64).checked_sub(length(packet)).expect("the length is a lower bound");
        self.bytes += extensions * SAMPLE_INTERVAL;
    }
}
