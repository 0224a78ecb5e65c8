//! Tests the conditions under which a diverged replica (one that is missing writes from its primary) resynchronizes.

use super::*;
use crate::divergence::Cause;

#[test]
fn automatic_resyncs_back_off_stop_and_resume_after_a_stable_hour() {
    let mut world = World::new(2);
    world.follow(1, 0);
    for (wait, full_syncs) in [(10, 2), (50, 2), (20, 3), (590, 3), (20, 4), (7200, 4)] {
        world.nodes[1].write_lost(Cause::Failed);
        world.advance(wait * 1000);
        assert_eq!(world.syncs(0)[0], full_syncs);
    }
    world.nodes[1].follow(None);
    world.advance(0);
    world.follow(1, 0);
    world.advance(3_600_000);
    world.nodes[1].write_lost(Cause::Failed);
    world.advance(10_000);
    assert_eq!((world.syncs(0)[0], world.nodes[1].divergence_cause()), (6, None));
}

#[test]
fn futile_or_destructive_resync_is_not_started() {
    for cause in [Cause::Skipped, Cause::Inherited, Cause::Unloadable, Cause::Failed] {
        let mut world = World::new(2);
        world.nodes[1].options.read_only = cause != Cause::Failed;
        world.follow(1, 0);
        world.write(0);
        let complete = world.nodes[1].offset();
        world.nodes[1].write_lost(cause);
        world.write(0);
        world.advance(120_000);
        assert_eq!(world.syncs(0)[0], 1, "{cause:?}");
        assert_eq!([world.nodes[0].replicas()[0].acked(), world.nodes[1].offset_of_data()], [complete; 2]);
    }
}
