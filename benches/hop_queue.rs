//! Measures the cost of a hop (a message between cores), using two pinned, busy-polling threads.
//!
//! Neither thread sleeps. Wakeups are a kernel cost, and are measured in `ring`.

use coreslot::cores::clock::monotonic_ns;
use coreslot::mesh::{Endpoint, Mesh};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use std::hint::{black_box, spin_loop};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A message the size of a forwarded request, including its pointers to scratch memory.
type Message = [u64; 8];

/// A message that starts with this value stops the echo thread.
const STOP: u64 = u64::MAX;

/// Starts an echo thread pinned to another CPU. Returns the local endpoint and the thread's handle.
fn echo() -> (Endpoint<Message>, JoinHandle<()>) {
    let mut ports = Mesh::new(1024, monotonic_ns).begin::<Message>(2);
    let (mut remote, local) = (ports.pop().expect("two ports"), ports.pop().expect("two ports"));
    let cores = core_affinity::get_core_ids().unwrap_or_default();
    cores.first().map(|core| core_affinity::set_for_current(*core));
    let echoing = std::thread::spawn(move || {
        cores.last().map(|core| core_affinity::set_for_current(*core));
        loop {
            remote.look();
            while let Some((_, message)) = remote.take() {
                if message[0] == STOP {
                    return;
                }
                remote.push(0, message).expect("the messages in flight fit in the queue");
            }
            remote.flush(|_| {});
            spin_loop();
        }
    });
    (local, echoing)
}

/// Sends `batch` messages and waits for all of their echoes. Repeats this `rounds` times, and returns the total time.
fn round_trips(port: &mut Endpoint<Message>, rounds: u64, batch: u64) -> Duration {
    let start = Instant::now();
    for _ in 0..rounds {
        for number in 0..batch {
            port.push(1, black_box([number; 8])).expect("the queue holds a batch");
        }
        port.flush(|_| {});
        for _ in 0..batch {
            while black_box(port.take()).is_none() {
                spin_loop();
                port.look();
            }
        }
    }
    start.elapsed()
}

/// Streams `count` messages with up to 512 in flight. Returns the time until the last echo arrives.
fn stream(port: &mut Endpoint<Message>, count: u64) -> Duration {
    let start = Instant::now();
    let (mut sent, mut received) = (0, 0);
    while received < count {
        while sent < count && sent - received < 512 {
            port.push(1, black_box([sent; 8])).expect("the queue holds more than 512");
            sent += 1;
        }
        port.flush(|_| {});
        port.look();
        while black_box(port.take()).is_some() {
            received += 1;
        }
    }
    start.elapsed()
}

fn hops(criterion: &mut Criterion) {
    let (mut port, echoing) = echo();
    let mut group = criterion.benchmark_group("hop");
    for batch in [1, 16, 100] {
        group.throughput(Throughput::Elements(batch));
        group.bench_function(format!("round trip of {batch}"), |bencher| {
            bencher.iter_custom(|rounds| round_trips(&mut port, rounds, batch));
        });
    }
    group.throughput(Throughput::Elements(1));
    group.bench_function("stream there and back", |bencher| bencher.iter_custom(|count| stream(&mut port, count)));
    group.finish();

    port.push(1, [STOP; 8]).expect("the queue is empty");
    port.flush(|_| {});
    echoing.join().expect("the echo thread does not panic");
}

fn one_thread(criterion: &mut Criterion) {
    let mut port = Mesh::new(1024, || 0).begin::<Message>(1).remove(0);
    criterion.bench_function("hop/push and pop on one thread", |bencher| {
        bencher.iter(|| {
            let _ = port.push(0, black_box([1; 8]));
            port.flush(|_| {});
            port.look();
            black_box(port.take())
        });
    });
}

criterion_group!(benches, one_thread, hops);
criterion_main!(benches);
