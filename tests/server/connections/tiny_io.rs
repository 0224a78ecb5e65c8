//! Reruns the I/O tests with io_uring queues, receive buffers, inter-core queues and socket buffers so small that they overflow.
//!
//! Each test lists the overflow counters that it must increase.

use crate::common::client::{Client, encode};
use crate::common::secure::Certificates;
use crate::common::{Node, tiny_io};

const SUBMISSIONS: &str = "io_submission_overflows";
const COMPLETIONS: &str = "io_completion_overflows";
const BUFFERS: &str = "io_receive_buffer_shortages";
const SENDS: &str = "io_short_sends";
const MESH: &str = "io_mesh_overflows";

macro_rules! with_tiny_io {
    ($($folder:ident::$module:ident::$test:ident: $counters:expr,)*) => {$(
        #[test]
        fn $test() {
            tiny_io::run(crate::$folder::$module::$test, &$counters);
        }
    )*};
}

with_tiny_io! {
    connections::pipelines::pipeline_continues_after_flushall: [MESH],
    connections::pipelines::replica_promotion_in_transaction_under_writes: [COMPLETIONS, MESH],
    connections::pipelines::pipeline_executes_after_client_disconnects: [MESH],
    connections::large_replies::large_get_is_unaffected_by_later_writes: [COMPLETIONS],
    connections::large_replies::large_replies_in_scripts_transactions_and_before_quit: [COMPLETIONS],
    connections::large_replies::pipelined_messages_stay_ordered_in_resp2_and_resp3: [COMPLETIONS],
    connections::large_replies::split_commands_run_in_order_until_quit: [COMPLETIONS, BUFFERS],
    connections::large_replies::partial_large_arguments_are_isolated_and_discarded_on_disconnect: [COMPLETIONS],
    security::tls::every_core_serves_tls_and_plaintext: [SUBMISSIONS],
    security::tls::tls_pipeline_stays_ordered_under_backpressure: [COMPLETIONS, BUFFERS],
    security::tls::tls_close_notify_is_answered_after_all_replies: [SUBMISSIONS],
    security::tls_nodes::keys_migrate_over_tls_to_redis_and_back: [COMPLETIONS],
    cores::atomicity::pipeline_replies_are_ordered: [COMPLETIONS],
    cores::atomicity::mset_and_exec_are_atomic_over_several_cores: [MESH],
    cores::atomicity::publish_and_client_list_reach_every_core: [SUBMISSIONS],
    cores::ordering::blpop_wakes_after_the_writes_that_came_before_the_push: [COMPLETIONS],
    cores::reassignment::connections_migrate_to_core_of_their_keys: [MESH],
    cluster::proxy::mixed_cluster_pipeline_matches_standalone_redis: [SUBMISSIONS],
    durability::replication::replication_with_different_core_counts: [MESH],
    durability::replication::partial_resync_after_restart: [SUBMISSIONS],
}

/// Publishes to subscribers that are not reading. The sockets of a channel's subscribers fill up at the same time, so their short
/// (partial) sends overflow the completion queue.
fn publish_to_stalled_subscribers() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "2"]);
    let channel = |number: usize| ["a", "b", "c"][number % 3];
    let message = |number: usize| format!("{number:08}").repeat(if number % 20 < 3 { 10_000 } else { 200 });
    let subscribe = |number| {
        let mut client = if number < 48 { node.connect() } else { files.connect(node.tls_port()) };
        client.call(&["SUBSCRIBE", channel(number)]);
        client
    };
    let mut subscribers: Vec<Client> = (0..60).map(subscribe).collect();
    let mut publisher = node.connect();
    for number in 0..90 {
        assert_eq!(publisher.call(&["PUBLISH", channel(number), &message(number)]), ":20\r\n");
    }
    for (index, client) in subscribers.iter_mut().enumerate() {
        for number in (index % 3..90).step_by(3) {
            let expected = encode(&["message", channel(number), &message(number)]);
            assert!(*client.reply() == expected, "message {number} of subscriber {index}");
        }
        assert_eq!(client.run("PING").strings(), ["pong", ""]);
    }
}

#[test]
fn stalled_subscribers_get_each_message_once() {
    tiny_io::run(publish_to_stalled_subscribers, &[SUBMISSIONS, COMPLETIONS, SENDS]);
}

fn pipeline_large_values_through_the_proxy() {
    let nodes = [(); 2].map(|()| Node::start(&["--cluster-enabled", "yes", "--data-cores", "2"]));
    Node::form_cluster(&nodes.each_ref(), 2);
    let value = |key: usize| format!("{key:08}").repeat(1 + key * 997 % 5000);
    let keys = |client: usize| client * 10..client * 10 + 10;
    let mut clients: Vec<Client> = (0..16).map(|_| nodes[0].connect()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.run("CLIENT ROUTE proxy"), "+OK\r\n"));
    for round in 0..10 {
        for (index, client) in clients.iter_mut().enumerate() {
            let key = keys(index).start + round;
            client.begin(&format!("APPEND {key} {}", value(key)));
            client.begin(&format!("GET {key}"));
        }
    }
    for (index, client) in clients.iter_mut().enumerate() {
        for key in keys(index) {
            assert_eq!(client.reply().int(), value(key).len() as i64);
            assert!(client.reply().strings() == [value(key)], "key {key}");
        }
    }
}

#[test]
fn proxy_links_carry_large_values() {
    tiny_io::run(pipeline_large_values_through_the_proxy, &[SUBMISSIONS, COMPLETIONS, BUFFERS]);
}

fn replicate_large_values() {
    let [primary, replica] = [(); 2].map(|()| Node::start(&["--data-cores", "2", "--repl-diskless-sync-delay", "0"]));
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    let chunk = |round: usize| format!("{round:08}").repeat(1000);
    for round in 0..30 {
        // Start replicating partway through, so that there are writes before, during and after the full sync.
        match round {
            10 => assert_eq!(reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n"),
            20 => assert_eq!(writer.run("WAIT 1 0"), ":1\r\n"),
            _ => {}
        }
        (0..16).for_each(|key| writer.begin(&format!("APPEND {key} {}", chunk(round))));
        (0..16).for_each(|_| assert_eq!(writer.reply().int(), 8000 * (round as i64 + 1)));
    }
    assert_eq!(writer.run("WAIT 1 0"), ":1\r\n");
    let expected = [(0..30).map(chunk).collect::<String>()];
    (0..16).for_each(|key| assert!(reader.run(&format!("GET {key}")).strings() == expected, "key {key}"));
}

#[test]
fn a_replica_applies_each_large_write_once() {
    tiny_io::run(replicate_large_values, &[COMPLETIONS, MESH]);
}
