use super::concurrent::{for_each, join_all};
use super::{OrderBy, OrderedMap};
use crate::codec::{decode, encode};
use futures_lite::future::{block_on, yield_now};
use futures_util::stream;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
fn a_map_behaves_like_a_b_tree_and_has_its_encoding() {
    for seed in 0..50 {
        let mut rng = Rng::new(seed);
        let mut map = OrderedMap::<u64, u64>::new();
        let mut model = BTreeMap::new();

        for _ in 0..200 {
            change_both(&mut map, &mut model, &mut rng);

            let key = rng.below(40);
            assert_eq!(map.get(&key), model.get(&key), "seed {seed}");
            assert!(map.range(key..).rev().eq(model.range(key..).rev()), "seed {seed}");
            assert!(map.iter().eq(&model), "seed {seed}");
        }

        assert_eq!(encode(&map), encode(&model));
        assert_eq!(decode::<OrderedMap<u64, u64>>(&encode(&model)).unwrap(), map);
        assert!(map.into_iter().eq(model));
    }
}

fn change_both(map: &mut OrderedMap<u64, u64>, model: &mut BTreeMap<u64, u64>, rng: &mut Rng) {
    let key = rng.below(40);
    let value = rng.below(1000);

    match rng.below(12) {
        0..4 => assert_eq!(map.insert(key, value), model.insert(key, value)),
        4..7 => {
            let increment = |old: &mut u64| *old += 1;
            let expected = model.entry(key).and_modify(increment).or_insert(value);
            assert_eq!(map.entry(key).and_modify(increment).or_insert(value), expected);
        }
        7 | 8 => assert_eq!(map.remove(&key), model.remove(&key)),
        9 => assert_eq!(map.pop_first(), model.pop_first()),
        10 => {
            map.retain(|other, _| other % 7 != key % 7);
            model.retain(|other, _| other % 7 != key % 7);
        }
        _ => {
            map.iter_mut().zip(0..).for_each(|((key, value), rank)| *value += key * rank);
            model.iter_mut().zip(0..).for_each(|((key, value), rank)| *value += key * rank);
        }
    }
}

#[test]
fn sorting_is_stable() {
    let mut rng = Rng::new(1);

    for length in 0..100 {
        let mut by_key: Vec<(u64, usize)> = (0..length).map(|position| (rng.below(10), position)).collect();
        let mut by_comparison = by_key.clone();
        let mut expected = by_key.clone();

        by_key.order_by_key(|(key, _)| *key);
        by_comparison.order_by(|left, right| left.0.cmp(&right.0));
        expected.sort_unstable();

        assert_eq!(by_key, expected);
        assert_eq!(by_comparison, expected);
    }
}

#[test]
fn joined_futures_run_concurrently_and_keep_their_order() {
    let finished = AtomicUsize::new(0);
    let finish_after = async |turns: usize| {
        for _ in 0..turns {
            yield_now().await;
        }
        finished.fetch_add(1, Ordering::Relaxed)
    };

    assert_eq!(block_on(join_all([2, 0, 1].map(finish_after))), [2, 0, 1]);
}

#[test]
fn for_each_keeps_to_its_limit() {
    let running = AtomicUsize::new(0);
    let peak = AtomicUsize::new(0);
    let run = |_| async {
        peak.fetch_max(running.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        yield_now().await;
        running.fetch_sub(1, Ordering::Relaxed);
    };

    block_on(for_each(stream::iter(0..20), 3, run));
    assert_eq!(peak.into_inner(), 3);
}
