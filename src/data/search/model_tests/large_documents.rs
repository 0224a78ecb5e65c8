//! Searches and drops while large documents are rewritten after each of their steps.

use super::{Doc, WORDS, World};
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
        // A drop doubles its steps until it overtakes the writers.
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
