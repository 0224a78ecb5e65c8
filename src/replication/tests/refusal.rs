//! Tests a replica that cannot load its primary's snapshot.

use super::*;

#[test]
fn load_failures_back_off() {
    let mut world = World::new(2);
    world.load_result = Err("RDB format version 99".into());
    world.nodes[1].follow(Some(("host".into(), 0)));
    world.advance(120_000);
    let sync_count = world.syncs(0)[0];
    assert!((5..=10).contains(&sync_count), "{sync_count}");
    world.load_result = Ok(Db(0));
    world.advance(65_000);
    assert!(world.nodes[1].upstream().unwrap().is_up());
    assert_eq!(world.syncs(0)[0], sync_count + 1);
}
