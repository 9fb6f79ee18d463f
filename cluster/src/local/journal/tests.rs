use super::*;
use crate::local::aux_state::{AuxStates, AuxWrite};
use crate::local::records::load;
use crate::lock::lock;
use crate::partition::{EPOCHS_KEPT, Fence, Stamp, Ticket, Verdict};
use crate::range::{Descriptor, KeyRange};
use raftyard_node::NodeId;
use raftyard_node::entries::LogIndex;
use raftyard_testkit::Rng;

/// The auxiliary states of a node, and their records.
#[derive(Default)]
struct Node {
    states: AuxStates,
    stored: OrderedMap<Key, Bytes>,
    changed_records: usize,
    written_bytes: usize,
}

struct Write<'a> {
    states: &'a AuxStates,
    aux: AuxWrite,
    records: Changes,
}

impl Node {
    fn prepare(&self, change: impl FnOnce(&mut Write<'_>)) -> (AuxWrite, Changes) {
        let mut write = Write { states: &self.states, aux: AuxWrite::default(), records: Changes::new() };
        self.states.journal().delete_obsolete(&mut write.records);
        change(&mut write);

        write.aux.store(&self.states, &mut write.records);
        (write.aux, write.records)
    }

    fn write(&mut self, change: impl FnOnce(&mut Write<'_>)) {
        let (aux, records) = self.prepare(change);
        self.changed_records += records.len();
        self.written_bytes += records.values().flatten().map(Bytes::len).sum::<usize>();

        for (key, value) in records {
            match value {
                Some(value) => self.stored.insert(key, value),
                None => self.stored.remove(&key),
            };
        }
        aux.confirm(&self.states);
    }

    fn load(&self) -> AuxStates {
        let loaded = load(self.stored.iter().map(|(key, value)| (encode(key), value.clone())).collect()).unwrap();
        AuxStates::new(loaded.aux_states, loaded.journal)
    }
}

impl Write<'_> {
    fn record(&mut self, group: u64, token: Token, key: u8, response_bytes: usize) {
        self.aux.with(self.states, GroupId(group), &mut self.records, |state, journal, _| {
            journal.record(GroupId(group), state, &token, &[key], &vec![key; response_bytes]);
        });
    }

    fn with<T>(&mut self, group: u64, change: impl FnOnce(&mut AuxState, &mut Changes) -> T) -> T {
        self.aux.with(self.states, GroupId(group), &mut self.records, |state, _, records| change(state, records))
    }

    fn end_epoch(&mut self, group: u64, kept: u64) {
        self.with(group, |state, _| state.expire(state.epoch(), kept));
    }

    fn delete(&mut self, group: u64) {
        self.aux.delete(self.states, GroupId(group), &mut self.records);
    }

    fn change_randomly(&mut self, rng: &mut Rng, number: u64) {
        let group = rng.index(3) as u64;
        let key = rng.index(256) as u8;
        let response_bytes = [0, 32, 900][rng.index(3)];

        match rng.index(100) {
            0 => self.delete(group),
            1 => {
                let snapshot = self.with((group + 1) % 3, |state, _| state.encode());
                self.with(group, |state, records| state.install(GroupId(group), &snapshot, records)).unwrap();
                assert!(are_equal((self.states, group), (self.states, (group + 1) % 3)));
            }
            2 | 3 => {
                let range = KeyRange { start: vec![key].into(), end: None };
                self.with(group, |state, _| state.dedup.rewrite().split_off(&range));
            }
            4..12 => self.end_epoch(group, [1, EPOCHS_KEPT][rng.index(2)]),
            12..60 => self.record(group, id(number), key, response_bytes),
            _ => self.record(group, client(number, 20), key, response_bytes),
        }
    }
}

fn client(number: u64, in_flight: u64) -> Token {
    let client = ([0; 8], (number % in_flight) as u32);
    let window = in_flight + number % 16;
    Token::Client(Stamp { node: NodeId(1), client, number, window, sessions_max: 1024, bytes_max: 1 << 20 })
}

fn id(number: u64) -> Token {
    Token::Id { id: u128::from(number).to_le_bytes(), fence: Fence::default(), bytes_max: 4000 }
}

fn are_equal(left: (&AuxStates, u64), right: (&AuxStates, u64)) -> bool {
    let [left, right] = [left, right].map(|(states, group)| states.of(GroupId(group)));
    lock(&left.state).dedup.tables == lock(&right.state).dedup.tables
}

#[test]
fn the_records_restore_the_tables_after_every_write_and_are_all_deleted_in_the_end() {
    let mut rng = Rng::new(1);
    let mut node = Node::default();

    for round in 1..500 {
        let numbers = round * 8..=round * 8 + rng.index(8) as u64;
        node.write(|write| numbers.for_each(|number| write.change_randomly(&mut rng, number)));

        let loaded = node.load();
        assert!((0..3).all(|group| are_equal((&loaded, group), (&node.states, group))), "in round {round}");
        if rng.chance(10) {
            node.states = loaded;
        }
    }

    node.write(|write| (0..3).for_each(|group| write.delete(group)));
    node.write(|_| {});
    assert_eq!(node.stored, OrderedMap::new());
}

#[test]
fn a_failed_write_releases_no_journal_record() {
    let mut node = Node::default();
    for number in [1, 2] {
        node.write(|write| (0..2).for_each(|group| write.record(group, id(number), 0, 0)));
    }
    let before = node.load();

    drop(node.prepare(|write| write.end_epoch(0, EPOCHS_KEPT)));
    node.write(|write| write.end_epoch(1, EPOCHS_KEPT));
    node.write(|_| {});
    assert!(are_equal((&node.load(), 0), (&before, 0)));
}

#[test]
fn commands_share_records_and_are_not_written_many_times() {
    const COMMANDS: usize = 5000;

    for partitions in [1, 25] {
        for token in [id, |number| client(number, 500)] {
            let mut node = Node::default();
            for first in (1..=COMMANDS as u64).step_by(25) {
                let numbers = first..first + 25;
                node.write(|write| numbers.for_each(|number| write.record(number % partitions, token(number), 0, 0)));
            }

            assert!(node.changed_records < COMMANDS / 5, "{}", node.changed_records);
            assert!(node.written_bytes < COMMANDS * 100, "{}", node.written_bytes);
            assert!(node.stored.keys().filter(|key| matches!(key, Key::Journal(_))).count() <= 2 * HELD_RECORDS_DUE);
        }
    }
}

#[test]
fn an_id_is_recognised_in_both_formats_and_format_2_gets_no_new_record() {
    let ticket = |id: u128| Ticket { id: id.to_le_bytes(), stamp: None, sessions_max: 1, bytes_max: 1000 };
    let partition = Descriptor { group: GroupId(0), range: KeyRange::default(), generation: 0, next: None };
    let mut node = Node::default();

    node.write(|write| {
        write.with(0, |state, _| state.sessions.record(&ticket(1), b"a", "old".into(), LogIndex(2)));
        write.end_epoch(0, 1);
    });
    assert!(node.changed_records == 2 && node.stored.keys().all(|key| *key < Key::Mark(0)));

    node.write(|write| {
        write.record(0, id(2), b'a', 1);
        assert_eq!(write.with(0, |state, _| state.check(&id(1), &partition)), Verdict::Duplicate("old".into()));
        assert_eq!(write.with(0, |state, _| state.check_ticket(&ticket(2))), Verdict::Duplicate("a".into()));
    });
}

#[test]
fn an_id_stays_for_the_kept_epochs_after_its_own() {
    Node::default().write(|write| {
        write.record(0, id(1), 0, 0);

        for ended in 0..=EPOCHS_KEPT {
            write.end_epoch(0, EPOCHS_KEPT);
            assert_eq!(write.with(0, |state, _| state.dedup.tables.is_empty()), ended == EPOCHS_KEPT);
        }
    });
}
