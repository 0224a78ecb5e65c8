//! A node whose stores are mostly locked names the cause.

use crate::common::{Node, eventually};
use crate::operation::http::get;
use crate::operation::status_page::render;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// It computes a key name, so that it locks all stores, and keeps them for a while.
const SCRIPT: &str = "for i = 1, 50 do redis.call('incr', 'key' .. i) end";

#[test]
fn the_status_page_names_a_script_that_locks_all_stores() {
    let node = Node::start(&["--data-cores 8"]);
    let port = node.spare_port(0);
    let mut control = node.connect();
    assert_eq!(control.run(&format!("CONFIG SET http-port {port}")), "+OK\r\n");
    let sha = control.call(&["SCRIPT", "LOAD", SCRIPT]).text().lines().last().unwrap().to_owned();
    let cause = format!("mostly by the script {sha}");
    let is_done = AtomicBool::new(false);
    let deadline = Instant::now() + Duration::from_secs(120);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = node.connect();
                while !is_done.load(Ordering::Relaxed) && Instant::now() < deadline {
                    client.call(&["EVAL", SCRIPT, "0"]);
                }
            });
        }
        eventually("the advice appears", || get(port, "/findings").contains(&cause));
        eventually("the page shows it", || render(&format!("http://127.0.0.1:{port}/"), 1).contains(&cause));
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(node.info("locker0").starts_with(&format!("name=script/{sha},stores=")));
    eventually("the advice ends", || !get(port, "/findings").contains(&cause));
}
