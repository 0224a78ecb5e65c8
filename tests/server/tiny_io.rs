//! The I/O tests again, with rings, receive buffers, mesh queues and socket buffers so small that they overflow.
//!
//! Each test lists the overflow counters that its load must raise.

use crate::common::client::{Client, encode};
use crate::common::secure::Certificates;
use crate::common::{Node, tiny_io};

const SUBMISSIONS: &str = "io_submission_overflows";
const COMPLETIONS: &str = "io_completion_overflows";
const BUFFERS: &str = "io_receive_buffer_shortages";
const SENDS: &str = "io_short_sends";
const MESH: &str = "io_mesh_overflows";

macro_rules! with_tiny_io {
    ($($module:ident::$test:ident: $counters:expr,)*) => {$(
        #[test]
        fn $test() {
            tiny_io::run(crate::$module::$test, &$counters);
        }
    )*};
}

with_tiny_io! {
    pipelines::pipelines_go_on_behind_flushall: [MESH],
    pipelines::a_replica_is_promoted_in_a_transaction_while_its_primary_writes: [COMPLETIONS, MESH],
    pipelines::what_a_client_has_sent_is_done_though_it_closes_at_once: [MESH],
    large_replies::get_of_a_long_string_answers_the_value_of_its_moment_in_its_place: [COMPLETIONS],
    large_replies::long_strings_are_whole_in_scripts_and_transactions_and_before_a_goodbye: [SENDS],
    large_replies::subscribers_get_the_messages_of_a_pipeline_in_order_whatever_their_protocol: [COMPLETIONS],
    large_replies::commands_that_lie_across_receives_are_executed_in_order_and_none_after_a_goodbye: [COMPLETIONS, BUFFERS],
    large_replies::long_arguments_of_many_clients_are_whole_and_those_that_leave_midway_leave_nothing: [COMPLETIONS],
    tls::every_core_serves_clients_with_tls_beside_others: [SUBMISSIONS],
    tls::a_long_pipeline_is_answered_in_order_though_nobody_reads_meanwhile: [COMPLETIONS, BUFFERS],
    tls::tls_close_notify_is_answered_after_all_replies: [SUBMISSIONS],
    tls_nodes::keys_migrate_over_tls_to_redis_and_back: [COMPLETIONS],
    many_cores::a_pipeline_is_answered_in_its_order: [COMPLETIONS],
    many_cores::mset_and_exec_are_atomic_over_several_cores: [MESH],
    many_cores::publish_and_client_list_reach_every_core: [SUBMISSIONS],
    several_cores::blpop_wakes_after_the_writes_that_came_before_the_push: [COMPLETIONS],
    data_cores::connections_move_to_the_core_of_their_keys_and_are_listed_once_meanwhile: [MESH],
    proxy::a_pipeline_gets_the_replies_of_a_single_redis_also_where_a_node_is_one: [SUBMISSIONS],
    replication::two_of_these_nodes_copy_each_other_whatever_their_cores: [MESH],
    replication::nodes_that_start_again_go_on_in_the_stream: [SUBMISSIONS],
}

/// The sockets of one channel fill up together, so their short sends overflow the completion queue.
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
    let piece = |round: usize| format!("{round:08}").repeat(1000);
    for round in 0..30 {
        // The rounds arrive before, during and after the full sync.
        match round {
            10 => assert_eq!(reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n"),
            20 => assert_eq!(writer.run("WAIT 1 0"), ":1\r\n"),
            _ => {}
        }
        (0..16).for_each(|key| writer.begin(&format!("APPEND {key} {}", piece(round))));
        (0..16).for_each(|_| assert_eq!(writer.reply().int(), 8000 * (round as i64 + 1)));
    }
    assert_eq!(writer.run("WAIT 1 0"), ":1\r\n");
    let expected = [(0..30).map(piece).collect::<String>()];
    (0..16).for_each(|key| assert!(reader.run(&format!("GET {key}")).strings() == expected, "key {key}"));
}

#[test]
fn a_replica_applies_each_large_write_once() {
    tiny_io::run(replicate_large_values, &[COMPLETIONS, MESH]);
}
