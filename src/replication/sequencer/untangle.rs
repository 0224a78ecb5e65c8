//! Restores each client's order within the transaction of a tangled round. A replica's subscribers can observe that order.
//!
//! ```text
//! pipeline: a b      store 1 logs: x (8)  a (8, due at 7)      by place: b c x a
//!                    store 2 logs: b (7)  c (7)                out:      x a b c
//! ```
//!
//! **Invariant:** commands with a common store keep the order of their places, so the data is the same. A client's commands are in
//! the order in which they were due. The commands ran as in one serial order, so both are possible. If the footprints contradict
//! that, nothing moves. Such a fallback is counted in the server log, and fails an assertion in every test.
//! `node/controller/replication/order_tests.rs` and `scripts/check/order` check the result.

use coreslot_base::lock::lock;
use coreslot_contract::footprint::Footprint;
use coreslot_contract::log::Place;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Mutex;

/// Takes the footprints of commands, with their places and steps, in that order. Returns their indexes in a new order, if one is
/// needed. A command is delayed only for those that must precede it.
pub(super) fn untangle(commands: &[(Footprint, (Place, u64))]) -> Option<Vec<usize>> {
    let turn = |(index, (footprint, place)): (usize, &(Footprint, _))| {
        (footprint.client != 0).then_some((footprint.client, footprint.due.unwrap_or(*place), index))
    };
    let mut turns = Vec::from_iter(commands.iter().enumerate().filter_map(turn));
    turns.sort_unstable();
    let of_one_client = turns.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let mut edges = Vec::from_iter(of_one_client.map(|pair| (pair[0].2, pair[1].2)));
    if edges.iter().all(|(first, second)| first < second) {
        return None;
    }
    let mut last_users = [None; u128::BITS as usize];
    for (index, (footprint, _)) in commands.iter().enumerate() {
        let mut stores = footprint.stores;
        while stores != 0 {
            let edge = last_users[stores.trailing_zeros() as usize].replace(index).map(|last| (last, index));
            edges.extend(edge.filter(|edge| edges.last() != Some(edge)));
            stores &= stores - 1;
        }
    }
    let order = sort_topologically(commands.len(), edges);
    if order.is_none() {
        report_fallback();
    }
    order
}

#[cold]
fn report_fallback() {
    static FALLBACKS: Mutex<u64> = Mutex::new(0);
    let mut count = lock(&FALLBACKS);
    *count += 1;
    if count.is_power_of_two() {
        log::warn!(
            "{count} transactions were replicated with a client's commands out of order. The data is intact. Please report this."
        );
    }
    debug_assert!(false, "the footprints of a transaction contradict its clients' order");
}

/// Orders `0..count` so that each edge points forward, and otherwise prefers low numbers. Returns `None` if there is a cycle.
fn sort_topologically(count: usize, mut edges: Vec<(usize, usize)>) -> Option<Vec<usize>> {
    edges.sort_unstable();
    let mut awaited = vec![0_usize; count];
    edges.iter().for_each(|(_, second)| awaited[*second] += 1);
    let mut ready = BinaryHeap::from_iter((0..count).filter(|index| awaited[*index] == 0).map(Reverse));
    let mut order = Vec::with_capacity(count);
    while let Some(Reverse(index)) = ready.pop() {
        order.push(index);
        let rest = &edges[edges.partition_point(|(first, _)| *first < index)..];
        for (_, second) in rest.iter().take_while(|(first, _)| *first == index) {
            awaited[*second] -= 1;
            ready.extend((awaited[*second] == 0).then_some(Reverse(*second)));
        }
    }
    (order.len() == count).then_some(order)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Untangles `(client, stores, due)` commands, which all have one place.
    fn run(commands: &[(u64, u128, u64)]) -> Option<Vec<usize>> {
        let command = |&(client, stores, order): &(u64, u128, u64)| {
            (Footprint { client, stores, due: Some((Place { stamp: 7, order }, 0)) }, (Place::behind(8), 0))
        };
        untangle(&Vec::from_iter(commands.iter().map(command)))
    }

    #[test]
    fn a_delayed_command_delays_its_store_and_the_clients_that_use_it() {
        let commands = [(1, 0b010, 2), (2, 0b010, 3), (2, 0b100, 4), (3, 0b001, 5), (1, 0b001, 1)];
        assert_eq!(run(&commands), Some(vec![3, 4, 0, 1, 2]));
    }

    #[test]
    #[cfg_attr(debug_assertions, should_panic(expected = "contradict"))]
    fn the_order_of_a_store_outranks_that_of_a_client() {
        assert_eq!(run(&[(1, 0b10, 2), (0, u128::MAX, 3), (1, 0b01, 1)]), None);
    }
}
