//! Searches and drops while large documents are rewritten after each of their steps.

use super::{Doc, WORDS, World};
use crate::limits::RECENT_TERMS;
use crate::{Totals, maintain, some_keys};

#[test]
fn large_documents_that_are_rewritten_are_seen_in_one_version() {
    let mut world = World::new(1, 1);
    world.install();
    let doc = Doc { words: WORDS.repeat(9), deadline: None, number_deadline: None, ..world.random_doc() };
    let mut version = 0;
    // All match `@n:[1 1]` throughout. Those with `T1` are at (8, 8), and the others at (9, 8).
    let mut rewrite = |world: &mut World| {
        version += 1;
        for number in 0..12 {
            let tag = if number < 2 { 1 } else { 1 + world.below(2) };
            let words = [&doc.words[..], &[format!("new{}", version % 50).leak()]].concat();
            let doc = Doc { tag, number: Some(1), vector: [7.0 + tag as f32, 8.0], words, ..doc.clone() };
            world.put(&format!("d:{number}"), Some(doc));
        }
    };
    rewrite(&mut world);
    let reply = world.aggregate("@tag:{t1}/LOAD/1/@tag", &mut rewrite);
    assert!(reply.matches("T1").count() >= 2 && !reply.contains("T2"), "{reply}");
    let reply = world.aggregate("@n:[1 1] new*/LOAD/1/@tag", &mut rewrite);
    assert_eq!(reply.matches("\r\nT").count(), 12, "{reply}");
    let (_, lines) = world.search("@tag:{t1}", "RETURN 1 tag", &mut rewrite).unwrap();
    assert!(lines.len() >= 6 && !lines.contains(&"T2".into()), "{lines:?}");
    let (total, lines) = world.search("@tag:{t1}=>[KNN 12 @v $v AS d]", "RETURN 1 d", &mut rewrite).unwrap();
    assert!(total >= 2 && !lines.contains(&"1".into()), "{lines:?}");
    assert_eq!(world.search("@tag:{t2} @v:[VECTOR_RANGE 0.5 $v]", "LIMIT 0 0", &mut rewrite).unwrap().0, 0);
    assert_eq!(world.search("@n:[1 1]", "SORTBY tag NOCONTENT", &mut rewrite).unwrap().0, 12);
    world.settle();
}

#[test]
fn writers_of_large_documents_starve_neither_searches_nor_drops() {
    // The sizes vary whether the search or the background work gets the last step of an update.
    for (length, replaces) in (40..46).flat_map(|length| [(length, false), (length, true)]) {
        let mut world = World::new(1, 1);
        world.install();
        let small = Doc { words: vec![], deadline: None, number_deadline: None, ..world.random_doc() };
        let mut version = 0;
        let mut rewrite = |world: &mut World| {
            version += 1;
            for number in 0..4 {
                let name = &format!("d:{}", if replaces { (version * 4 + number) % 20 } else { number });
                if replaces {
                    world.put(name, Some(small.clone()));
                    world.put(name, None);
                }
                world.put(name, Some(Doc { number: Some(version), words: vec!["walk"; length], ..small.clone() }));
            }
            maintain(&mut world.stores[0], 1, true);
        };
        for _ in 0..5 {
            rewrite(&mut world);
        }
        assert!(Totals::of(&world.stores[0]).backlog > 1, "the documents are large");
        for (query, options) in [("walk", "NOCONTENT"), ("wal*", "RETURN 1 n"), ("*", "LIMIT 0 0")] {
            assert_eq!(world.search(query, options, &mut rewrite).unwrap().0, world.model.len(), "{length} {query}");
        }
        for _ in 0..3 {
            for key in some_keys(&mut world.stores[0], &world.schema, 1, 64).unwrap() {
                world.put(str::from_utf8(&key).unwrap(), None);
            }
            rewrite(&mut world);
        }
        // The last step of a drop holds the store, and has no time to empty the queue.
        for _ in 0..30 {
            let Some(keys) = some_keys(&mut world.stores[0], &world.schema, 1, 64) else { break };
            for key in keys {
                world.put(str::from_utf8(&key).unwrap(), None);
            }
        }
        assert_eq!(world.model.len(), 0);
        assert_eq!(some_keys(&mut world.stores[0], &world.schema, 1, 64), None);
        world.settle();
    }
}

#[test]
fn a_search_does_not_chase_a_load_of_new_documents() {
    for (length, writes) in (40..46).flat_map(|length| [(length, 1), (length, 2)]) {
        let mut world = World::new(1, 1);
        world.install();
        let doc = Doc { words: vec!["walk"; length], deadline: None, number_deadline: None, ..world.random_doc() };
        let mut load = |world: &mut World| {
            let name = format!("d:{}", world.model.len());
            if writes == 2 {
                world.put(&name, Some(Doc { words: vec!["walk"], ..doc.clone() }));
            }
            world.put(&name, Some(doc.clone()));
            maintain(&mut world.stores[0], 1, true);
            assert!(world.model.len() < 5000, "the search outlasts the load");
        };
        for _ in 0..3 {
            load(&mut world);
        }
        let options = if writes == 2 { "SORTBY tag NOCONTENT" } else { "LIMIT 0 0" };
        assert!(world.search("*", options, &mut load).unwrap().0 >= 3);
    }
}

#[test]
fn a_copy_is_indexed_in_steps() {
    let mut world = World::new(1, 1);
    world.install();
    let doc = Doc { words: vec!["walk"; 300], deadline: None, number_deadline: None, ..world.random_doc() };
    world.put("d:0", Some(doc.clone()));
    world.settle();
    let mut steps = 0;
    let rewrite = |world: &mut World| {
        steps += 1;
        world.put("d:0", Some(Doc { number: Some(1000 + steps), ..doc.clone() }));
    };
    let (total, lines) = world.search("walk", "SORTBY tag RETURN 1 n WITHSCORES", rewrite).unwrap();
    assert_eq!((total, &*lines[0]), (1, "d:0"));
    // The row is of the version that the search copied, and indexed in its last steps.
    assert!(lines[3].parse::<u64>().unwrap() + 20 < 1000 + steps, "{lines:?} after {steps} steps");
}

#[test]
fn a_pattern_follows_new_terms_while_its_scan_waits() {
    let mut world = World::new(1, 1);
    world.install();
    let large = Doc { words: vec!["walk"; 90], deadline: None, number_deadline: None, ..world.random_doc() };
    world.put("d:0", Some(large.clone()));
    world.settle();
    let mut count = 0;
    // The log of new terms lasts for four steps, and an update takes longer.
    let churn = |world: &mut World| {
        world.put("d:0", Some(Doc { number: Some(count), ..large.clone() }));
        maintain(&mut world.stores[0], 1, true);
        for _ in 0..RECENT_TERMS / 4 {
            count += 1;
            world.put("d:1", Some(Doc { words: vec![format!("other{count}").leak()], ..large.clone() }));
        }
    };
    assert_eq!(world.search("wal*", "SORTBY tag NOCONTENT WITHSCORES", churn).unwrap().0, 1);
}
