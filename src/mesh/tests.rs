//! Tests of message delivery, ordering and wake-ups between endpoints.

use super::sync::{Arc, Condvar, Mutex, model, thread};
use super::*;

/// Simulates sleeping in the kernel. A wake-up that arrives before the sleep is retained.
#[derive(Clone)]
struct Kernel(Arc<(Mutex<bool>, Condvar)>);

impl Kernel {
    fn new() -> Self {
        Kernel(Arc::new((Mutex::new(false), Condvar::new())))
    }

    fn wake(&self) {
        *self.0.0.lock().unwrap() = true;
        self.0.1.notify_one();
    }

    fn sleep(&self) {
        let mut woken = self.0.0.lock().unwrap();
        while !*woken {
            woken = self.0.1.wait(woken).unwrap();
        }
        *woken = false;
    }
}

/// Takes `count` messages from any peer, sleeping whenever there is none. A lost wake-up is a deadlock.
fn take(endpoint: &mut Endpoint<usize>, kernel: &Kernel, count: usize) -> Vec<usize> {
    let mut taken = Vec::new();
    loop {
        endpoint.look();
        taken.extend(std::iter::from_fn(|| endpoint.take()).map(|(_, message)| message));
        if taken.len() == count {
            return taken;
        }
        if endpoint.prepare_park() {
            kernel.sleep();
            endpoint.end_park();
        }
    }
}

/// Creates a mesh with a stopped clock, so that only logical stamps determine the order.
fn mesh(nodes: usize, capacity: usize) -> Vec<Endpoint<usize>> {
    Mesh::new(capacity, || 0).begin(nodes)
}

fn pair() -> (Endpoint<usize>, Endpoint<usize>) {
    let mut endpoints = mesh(2, 2).into_iter();
    (endpoints.next().unwrap(), endpoints.next().unwrap())
}

#[test]
fn every_node_reaches_every_node() {
    model(|| {
        let mut endpoints = mesh(3, 1);
        for (from, endpoint) in endpoints.iter_mut().enumerate() {
            for to in 0..3 {
                assert_eq!(endpoint.push(to, 10 * from + to), Ok(()));
            }
            endpoint.flush(|_| panic!("woke a peer that is not parked"));
        }
        for (to, endpoint) in endpoints.iter_mut().enumerate() {
            endpoint.look();
            for from in 0..3 {
                assert_eq!(endpoint.take(), Some((from, 10 * from + to)));
            }
            assert_eq!(endpoint.take(), None);
        }
    });
}

#[test]
fn flush_wakes_only_sleeping_recipients() {
    model(|| {
        let mut endpoints = mesh(3, 4);
        assert!(endpoints[1].prepare_park() && endpoints[2].prepare_park());
        let mut woken = Vec::new();
        endpoints[0].flush(|peer| woken.push(peer));
        for message in 0..2 {
            endpoints[0].push(1, message).unwrap();
            endpoints[0].flush(|peer| woken.push(peer));
        }
        assert_eq!(woken, [1]);
    });
}

#[test]
fn pending_messages_prevent_parking() {
    model(|| {
        let (mut one, mut two) = pair();
        one.push(1, 7).unwrap();
        one.flush(|_| panic!("woke a peer that is not parked"));
        assert!(!two.prepare_park());
        one.push(1, 8).unwrap();
        one.flush(|_| panic!("woke a peer that is no longer parked"));
        two.look();
        assert_eq!([two.take(), two.take()], [Some((0, 7)), Some((0, 8))]);
        assert!(two.prepare_park());
    });
}

#[test]
fn no_wake_up_is_lost() {
    model(|| {
        let (mut one, mut two) = pair();
        let kernel = Kernel::new();
        let kernel_of_two = kernel.clone();
        let sleeper = thread::spawn(move || assert_eq!(take(&mut two, &kernel_of_two, 2), [1, 2]));
        for message in [1, 2] {
            one.push(1, message).unwrap();
            one.flush(|_| kernel.wake());
        }
        sleeper.join().unwrap();
    });
}

#[test]
fn no_wake_up_of_two_producers_is_lost() {
    model(|| {
        let mut endpoints = mesh(3, 1);
        let mut sleeper = endpoints.pop().unwrap();
        let kernel = Kernel::new();
        let producers: Vec<_> = endpoints
            .into_iter()
            .enumerate()
            .map(|(message, mut endpoint)| {
                let kernel = kernel.clone();
                thread::spawn(move || {
                    endpoint.push(2, message).unwrap();
                    endpoint.flush(|_| kernel.wake());
                })
            })
            .collect();
        let mut taken = take(&mut sleeper, &kernel, 2);
        taken.sort_unstable();
        assert_eq!(taken, [0, 1]);
        for producer in producers {
            producer.join().unwrap();
        }
    });
}

#[test]
fn request_and_reply_wake_both_nodes() {
    model(|| {
        let (mut one, mut two) = pair();
        let (kernel_one, kernel_two) = (Kernel::new(), Kernel::new());
        let (wake_one, sleep_two) = (kernel_one.clone(), kernel_two.clone());
        let responder = thread::spawn(move || {
            let request = take(&mut two, &sleep_two, 1)[0];
            two.push(0, request + 1).unwrap();
            two.flush(|_| wake_one.wake());
        });
        one.push(1, 41).unwrap();
        one.flush(|_| kernel_two.wake());
        assert_eq!(take(&mut one, &kernel_one, 1), [42]);
        responder.join().unwrap();
    });
}

#[test]
fn a_cause_is_taken_before_its_effect() {
    model(|| {
        let mut endpoints = mesh(3, 2).into_iter();
        let (mut first, mut second, mut third) =
            (endpoints.next().unwrap(), endpoints.next().unwrap(), endpoints.next().unwrap());
        // The second node reacts to the first node's message, unaware of the one sent to the third.
        let acting = thread::spawn(move || {
            first.push(1, 1).unwrap();
            first.push(2, 2).unwrap();
            first.flush(|_| {});
        });
        let following = thread::spawn(move || {
            second.look();
            if second.take().is_some() {
                second.push(2, 3).unwrap();
                second.flush(|_| {});
            }
        });
        let mut taken = Vec::new();
        for polls_all in [false, true] {
            if polls_all {
                third.cut();
            } else {
                third.look();
            }
            taken.extend(std::iter::from_fn(|| third.take()).map(|(_, message)| message));
        }
        assert!(taken.first() != Some(&3), "{taken:?}");
        acting.join().unwrap();
        following.join().unwrap();
    });
}

#[test]
fn ordered_flushes_are_taken_in_the_same_order_everywhere() {
    model(|| {
        let send_and_take = |mut endpoint: Endpoint<usize>| {
            endpoint.order_next_flush();
            (0..2).for_each(|peer| endpoint.push(peer, endpoint.me).unwrap());
            endpoint.flush(|_| {});
            endpoint.look();
            (endpoint.take().map(|(from, _)| from), endpoint)
        };
        let mut endpoints = Mesh::new(2, || 0).begin(2).into_iter();
        let (one, other) = (endpoints.next().unwrap(), endpoints.next().unwrap());
        let other = thread::spawn(move || send_and_take(other));
        let (first, _endpoint) = send_and_take(one);
        assert!(first.is_some());
        assert_eq!(first, other.join().unwrap().0);
    });
}

#[test]
fn flush_is_atomic_on_overflow() {
    model(|| {
        let mut endpoints = mesh(3, 1);
        let kernel = Kernel::new();
        endpoints[0].push(2, 0).unwrap();
        let mut messages = VecDeque::from([(1_usize, 9), (2, 1), (2, 2), (2, 3)]);
        assert!(!endpoints[0].push_all(&mut messages));
        endpoints[0].flush(|_| {});
        assert!(!endpoints[1].has_messages());
        assert_eq!(take(&mut endpoints[2], &kernel, 1), [0]);
        endpoints[0].push_all(&mut messages);
        assert!(messages.is_empty());
        endpoints[0].flush(|_| {});
        assert_eq!(take(&mut endpoints[1], &kernel, 1), [9]);
        assert_eq!(take(&mut endpoints[2], &kernel, 3), [1, 2, 3]);
    });
}

#[test]
fn stalled_ordered_sender_blocks_no_other_node() {
    model(|| {
        let mut endpoints = mesh(3, 2);
        endpoints[0].order_next_flush();
        endpoints[0].push(2, 10).unwrap();
        assert!(endpoints[2].prepare_park());
        endpoints[1].order_next_flush();
        endpoints[1].push(2, 11).unwrap();
        endpoints[1].flush(|_| {});
        endpoints[0].flush(|_| {});
        assert_eq!(take(&mut endpoints[2], &Kernel::new(), 2), [11, 10]);
    });
}

#[test]
fn a_sender_that_stalls_with_its_stamp_is_published_by_the_next() {
    model(|| {
        // The shared word holds only the low bits of such stamps.
        let mut endpoints = Mesh::new(2, || u64::MAX / 2).begin(3);
        for (sender, message) in [(1, 10), (0, 11)] {
            endpoints[sender].order_next_flush();
            endpoints[sender].push(2, message).unwrap();
        }
        let shared = endpoints[1].ordered_stamp.clone().unwrap();
        endpoints[1].stamps.order(1, u64::MAX / 2, |stamp| shared.store(stamp, Ordering::Relaxed));
        assert!(!endpoints[2].has_messages());
        endpoints[0].flush(|_| {});
        assert_eq!(take(&mut endpoints[2], &Kernel::new(), 2), [10, 11]);
    });
}

#[test]
fn an_observer_sees_ordered_flushes_in_stamp_order() {
    model(|| {
        let mut endpoints = mesh(3, 2);
        let mut observer = endpoints.pop().unwrap();
        let senders = Vec::from_iter(endpoints.into_iter().map(|mut endpoint| {
            endpoint.order_next_flush();
            endpoint.push(2, 0).unwrap();
            thread::spawn(move || endpoint.flush(|_| {}))
        }));
        let mut stamps = Vec::new();
        let mut observe = || {
            observer.look();
            stamps.extend(std::iter::from_fn(|| observer.take().map(|_| observer.stamp())));
        };
        observe();
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        observe();
        assert_eq!(stamps, [1, 2]);
    });
}

#[test]
#[cfg(not(loom))]
fn memory_follows_the_messages_in_flight() {
    let mut endpoints = Mesh::new(1024, || 0).begin::<[u64; 9]>(128);
    for endpoint in &mut endpoints {
        assert!(endpoint.push_all(&mut (0..1280).map(|number| (number % 128_usize, [0; 9])).collect()));
        endpoint.flush(|_| {});
    }
    for endpoint in &mut endpoints {
        endpoint.look();
        assert!(endpoint.memory() > 128 << 10);
        assert_eq!(std::iter::from_fn(|| endpoint.take()).count(), 1280);
        endpoint.look();
        assert!(endpoint.memory() < 64 << 10);
    }
}

#[test]
fn a_cut_is_ahead_if_it_has_a_new_active_flush() {
    model(|| {
        let (mut sender, mut receiver) = pair();
        let first = receiver.cut();
        let sending = thread::spawn(move || {
            for is_passive in [false, true] {
                sender.set_passive(is_passive);
                sender.push(1, 0).unwrap();
                sender.flush(|_| {});
            }
        });
        let second = receiver.cut();
        let has_message = receiver.take().is_some();
        assert_eq!(second.is_ahead_of(&first), has_message);
        sending.join().unwrap();
        assert_eq!(receiver.cut().is_ahead_of(&second), !has_message);
    });
}

#[test]
#[allow(deprecated)]
fn the_queue_adapter_is_bounded_and_delivers_flushed_messages_in_order() {
    model(|| {
        let (mut sender, mut receiver) = queue::queue(2);
        assert_eq!([1, 2, 3].map(|message| sender.push(message)), [Ok(()), Ok(()), Err(3)]);
        assert!(!receiver.has_messages());
        assert!(sender.flush());
        assert_eq!(receiver.peek(), Some(&1));
        assert!(!sender.has_room(1));
        assert_eq!(receiver.pop(), Some(1));
        assert_eq!(sender.push(3), Ok(()));
        drop(sender);
        assert_eq!([receiver.pop(), receiver.pop(), receiver.pop()], [Some(2), Some(3), None]);
    });
}
