use super::*;
use raftyard_node::NodeId;

const BYTES_MAX: u64 = 10_000;

fn client(node: u64, client: u32, number: u64, finished_below: u64) -> Token {
    Token::Client(Stamp {
        node: NodeId(node),
        client: ([0; 8], client),
        number,
        window: number - finished_below,
        sessions_max: 3,
        bytes_max: BYTES_MAX,
    })
}

fn id(number: u128) -> Token {
    Token::Id { id: number.to_le_bytes(), fence: Fence::default(), bytes_max: BYTES_MAX }
}

fn check(tables: &Dedup, token: Token) -> Verdict {
    tables.check(&token, Fence::default())
}

fn apply(tables: &mut Dedup, token: Token, key: &str, response_bytes: usize, epoch: u64) {
    assert_eq!(check(tables, token), Verdict::New);
    tables.record(&token, key.as_bytes(), &vec![7; response_bytes], epoch);
}

fn duplicate(response_bytes: usize) -> Verdict {
    Verdict::Duplicate(vec![7; response_bytes].into())
}

#[test]
fn a_finished_session_is_dropped_and_its_late_attempt_is_rejected() {
    let mut tables = Dedup::default();
    for token in [client(2, 1, 5, 0), client(1, 1, 10, 0), client(1, 2, 11, 0), client(1, 3, 12, 11)] {
        apply(&mut tables, token, "a", 1, 0);
    }

    assert_eq!(check(&tables, client(1, 1, 10, 0)), Verdict::Expired(10));
    assert_eq!(check(&tables, client(1, 2, 11, 0)), duplicate(1));
    assert_eq!(check(&tables, client(2, 1, 5, 0)), duplicate(1));
}

#[test]
fn an_unfinished_session_outlasts_any_number_of_later_commands() {
    let mut tables = Dedup::default();
    apply(&mut tables, client(1, 1, 1, 1), "a", 1, 0);
    (2..100).for_each(|number| apply(&mut tables, client(1, 2, number, 1), "a", 2, 0));

    assert_eq!(check(&tables, client(1, 1, 1, 1)), duplicate(1));
}

#[test]
fn the_limits_evict_the_oldest_sessions_of_any_node() {
    let mut tables = Dedup::default();
    for token in [client(2, 1, 900, 0), client(1, 1, 1, 0), client(1, 2, 2, 0), client(1, 3, 3, 0)] {
        apply(&mut tables, token, "a", 1000, 0);
    }
    assert_eq!(check(&tables, client(2, 1, 900, 0)), Verdict::Expired(900));
    assert_eq!(check(&tables, client(1, 1, 1, 0)), duplicate(1000));

    apply(&mut tables, client(1, 3, 4, 0), "a", 9500, 0);
    assert_eq!(check(&tables, client(1, 2, 2, 0)), Verdict::Expired(2));
    assert_eq!(check(&tables, client(1, 3, 4, 0)), duplicate(9500));
}

#[test]
fn only_the_long_responses_of_ids_are_evicted() {
    let mut tables = Dedup::default();
    apply(&mut tables, id(0), "a", 32, 0);
    (1..=1000).for_each(|number| apply(&mut tables, id(number), "a", 98, 0));

    assert_eq!(check(&tables, id(0)), duplicate(32));
    assert_eq!(check(&tables, id(1)), Verdict::ResponseEvicted);
    assert_eq!(check(&tables, id(900)), duplicate(98));
    assert!(tables.pages()[1].bytes() < BYTES_MAX + 2 * PAGE_BYTES as u64);
}

#[test]
fn ids_at_a_steady_rate_need_a_steady_size() {
    let mut tables = Dedup::default();

    for epoch in 0..8 {
        let first = u128::from(epoch) * 500;
        (first..first + 500).for_each(|number| apply(&mut tables, id(number), "12345678", 0, epoch));
        tables.expire(epoch.saturating_sub(2));
    }

    assert_eq!(tables.pages()[0].bytes(), 3 * 500 * 27);
    assert_eq!(check(&tables, id(2499)), Verdict::New);
    assert_eq!(check(&tables, id(2500)), duplicate(0));
}

#[test]
fn entries_and_horizons_follow_their_keys_through_a_split_and_a_merge() {
    let mut left = Dedup::default();
    apply(&mut left, client(1, 1, 1, 0), "z", 1, 0);
    apply(&mut left, client(1, 2, 2, 2), "z", 2, 0);
    apply(&mut left, id(1), "z", 3000, 0);
    apply(&mut left, id(2), "a", 10_000, 0);
    apply(&mut left, id(3), "m", 100, 1);

    let mut right = left.split_off(&KeyRange { start: "m".into(), end: None });
    let verdicts = |tables: &Dedup| [client(1, 2, 2, 2), id(1), id(2), id(3)].map(|token| check(tables, token));
    let of_right = [duplicate(2), Verdict::ResponseEvicted, Verdict::New, duplicate(100)];
    assert_eq!(verdicts(&left), [Verdict::New, Verdict::New, duplicate(10_000), Verdict::New]);
    assert_eq!(verdicts(&right), of_right);
    assert_eq!(check(&right, client(1, 1, 1, 0)), Verdict::Expired(1));

    apply(&mut right, client(2, 1, 8, 0), "z", 1, 1);
    apply(&mut right, client(2, 2, 9, 9), "z", 1, 1);
    left.absorb(&right, 5);
    left.expire(5);
    assert_eq!(verdicts(&left), of_right);
    assert_eq!(check(&left, client(2, 1, 8, 0)), Verdict::Expired(8));
}
