//! The runs. Each is a test, and has two faults, two writes and three elections unless it sets another `limit`.

use crate::state::Detail::{Broadcasts, Headers, Races};
use crate::state::Voters::{Group, Inside, Outside, ThreeShards};
use crate::state::{Files, Run, Start};

macro_rules! runs {
    ($($test:ident: $name:ident = $run:expr;)*) => {
        $(
            pub const $name: Run = $run;

            #[test]
            fn $test() {
                crate::check($name);
            }
        )*
    };
}

runs! {
    // Each kind of file.
    no_files: NO_FILES = Run::new(2, Outside, Files::None, Headers);
    old_snapshot: OLD_SNAPSHOT = Run::new(2, Inside, Files::OldSnapshot, Headers).strict();
    shutdown_snapshot: SHUTDOWN_SNAPSHOT = Run::new(2, Inside, Files::ShutdownSnapshot, Headers);
    aof: AOF = Run::new(2, Outside, Files::Aof, Headers).strict();
    seed: SEED = Run::new(2, Outside, Files::OldSnapshot, Headers).starting(Start::Seed);

    // Three copies.
    three_copies_old_snapshot: THREE_COPIES_OLD_SNAPSHOT =
        Run::new(3, Outside, Files::OldSnapshot, Broadcasts).limit(2, 2, 2);
    three_copies_no_files: THREE_COPIES_NO_FILES = Run::new(3, Inside, Files::None, Broadcasts);
    three_copies_aof: THREE_COPIES_AOF = Run::new(3, Outside, Files::Aof, Broadcasts).limit(2, 1, 3);
    three_copies_strict: THREE_COPIES_STRICT = Run::new(3, Inside, Files::Aof, Broadcasts).strict();

    // Races within an election.
    races: RACES = Run::new(2, Outside, Files::ShutdownSnapshot, Races).limit(2, 2, 2);
    strict_races: STRICT_RACES = RACES.strict();
    strict_sibling_races: STRICT_SIBLING_RACES =
        Run::new(3, Inside, Files::ShutdownSnapshot, Races).strict().limit(2, 2, 1);
    strict_successor_races: STRICT_SUCCESSOR_RACES =
        Run::new(3, Inside, Files::Aof, Races).strict().limit(2, 1, 2);

    // Other voters, operators and starts.
    three_shards: THREE_SHARDS = Run::new(2, ThreeShards, Files::ShutdownSnapshot, Headers).strict();
    three_shards_three_copies: THREE_SHARDS_THREE_COPIES =
        Run::new(3, ThreeShards, Files::OldSnapshot, Broadcasts).strict().limit(2, 1, 3);
    three_elections: THREE_ELECTIONS = Run::new(2, Outside, Files::Aof, Broadcasts);
    voter_change: VOTER_CHANGE = Run::new(2, Outside, Files::Aof, Broadcasts).strict().with_voter_change();
    voter_change_races: VOTER_CHANGE_RACES = Run::new(2, Outside, Files::Aof, Races).with_voter_change().limit(2, 1, 2);
    takeover: TAKEOVER = Run::new(2, Outside, Files::Aof, Broadcasts).with_takeover();
    cold_start: COLD_START = Run::new(2, Outside, Files::Aof, Broadcasts).starting(Start::Cold);
    cold_start_inside: COLD_START_INSIDE =
        Run::new(2, Inside, Files::OldSnapshot, Broadcasts).starting(Start::Cold);
    three_faults: THREE_FAULTS = Run::new(2, Outside, Files::OldSnapshot, Broadcasts).limit(3, 2, 2);

    // Groups whose membership changes. Node 3 is the witness.
    group_with_witness: GROUP_WITH_WITNESS =
        Run::new(3, Group(0b1011), Files::Aof, Broadcasts).strict().with_membership_changes(2).limit(1, 1, 2);
    group_of_copies: GROUP_OF_COPIES =
        Run::new(3, Group(0b0111), Files::OldSnapshot, Broadcasts).strict().with_membership_changes(2).limit(1, 1, 2);
    group_without_files: GROUP_WITHOUT_FILES =
        Run::new(3, Group(0b1011), Files::None, Broadcasts).with_membership_changes(2).limit(1, 1, 2);
    races_in_a_group: RACES_IN_A_GROUP =
        Run::new(3, Group(0b1011), Files::Aof, Races).strict().with_membership_changes(2).limit(1, 1, 1);
}
