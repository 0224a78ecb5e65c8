//! A packed node activates all its cores when plain GETs overload it. Simulated threads each have a CPU, so this works for many cores.

use super::client::{Client, args};
use super::fleet::{PORT, eventually, serve};
use super::hooks::{FAILED, PASSED};
use super::runner::run_test;
use crate::kernel::{self, MS, SECOND};
use crate::number;
use std::net::{Ipv4Addr, SocketAddrV4};

const CORES: usize = 16;
const CONNECTIONS: usize = 1000;
/// Each of these threads sends one GET on each of its connections, and then reads the replies.
const SENDERS: usize = 20;
const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 1, 100), PORT);

/// Returns the number of active cores, and the clients of each core.
fn survey(admin: &mut Client) -> (usize, Vec<usize>) {
    let info = admin.fields("INFO coreslot").expect("the node is up");
    let clients = (0..CORES).map(|core| {
        let line = info.get(&format!("core{core}"));
        line.strip_prefix("clients=").and_then(|rest| rest.split(',').next()?.parse().ok()).expect("a count")
    });
    (info.number("active_cores").expect("a number") as usize, clients.collect())
}

fn get_on_each(clients: &mut [Client], round: usize) {
    for (index, client) in clients.iter_mut().enumerate() {
        client.send(&[args(&format!("GET key:{round}:{index}"))]).expect("the node is up");
    }
    for client in clients {
        client.read(SECOND).expect("the node answers");
    }
}

/// With `were_used`, the connections have gathered on one core under a light load.
fn overload(were_used: bool) {
    kernel::with(|kernel| {
        kernel.calm();
        let host = kernel.add_host("node", *ADDRESS.ip(), 64 << 10);
        let config = format!("data-cores {CORES}\nio-backend epoll\npin-cores no\nprotected-mode no\nsave \"\"\n");
        kernel.spawn(host, 20_000, move || serve(&config));
    });
    let connect = || Client::connect(ADDRESS).map(Client::quiet);
    let mut admin = eventually("the node is up", || Ok(connect()?));
    let mut clients = Vec::from_iter((0..CONNECTIONS).map(|_| connect().expect("the node is up")));
    kernel::sleep(2 * SECOND);
    for round in 0..if were_used { 20 } else { 0 } {
        for few in clients.chunks_mut(10) {
            get_on_each(few, round);
        }
    }
    let (active, before) = survey(&mut admin);
    assert_eq!(active, 1);
    assert_eq!(before[0] >= CONNECTIONS, were_used, "{before:?}");

    let began = kernel::now();
    let senders = Vec::from_iter((0..SENDERS).map(|_| {
        let mut own = clients.split_off(clients.len() - CONNECTIONS / SENDERS);
        std::thread::spawn(move || {
            for round in (0..).take_while(|_| kernel::now() < began + 100 * MS) {
                get_on_each(&mut own, round);
            }
            own
        })
    }));
    kernel::sleep(90 * MS);
    let (active, after) = survey(&mut admin);
    assert!(kernel::now() <= began + 100 * MS, "INFO has waited");
    assert_eq!(active, CORES);
    assert!(after.iter().all(|count| count.abs_diff(CONNECTIONS / CORES) <= 2), "{after:?}");

    let _clients = Vec::from_iter(senders.into_iter().map(|sender| sender.join().expect("a panic exits the process")));
    kernel::sleep(900 * MS);
    assert_eq!(survey(&mut admin).0, CORES);
    kernel::sleep(SECOND);
    assert_eq!(survey(&mut admin).0, 1);
}

#[test]
fn plain_gets_activate_all_cores_within_100_ms() {
    let Some(seed) = number("SIM_SEED") else {
        for seed in [1, 2] {
            let output = run_test("nodes::overload::plain_gets_activate_all_cores_within_100_ms", seed, false);
            assert!(output.contains(PASSED), "seed {seed}: {output}");
        }
        return;
    };
    // jemalloc's background thread is real, and would call the simulated clock.
    coreslot::base::heap::give_back_in_background(false);
    std::panic::set_hook(Box::new(|panic| kernel::finish(&format!("{FAILED} {panic}"), false)));
    kernel::run(seed, false, kernel::Taps { after_fsync: |_| {}, on_io: |_, _| {} }, move || {
        // As in `simulate`, so that the node's clock begins near zero.
        coreslot::cores::clock::monotonic_ns();
        overload(seed % 2 == 0);
        kernel::finish(PASSED, true)
    })
}
