//! A model of a store of 1 TiB. It has the real number of trees, pieces and files, but the files are empty.

use super::*;
use crate::compaction::choose;
use crate::run::{Piece, Run};
use crate::table::Table;
use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

const PARTITIONS: u32 = 4000;
const MODEL_TABLE_BYTES: u64 = 8 << 20;
/// The tables in each run of a partition. The four newest runs are due for a merge.
const RUN_TABLES: [u32; 6] = [21, 8, 1, 1, 1, 1];
const PARTITION_KEYS: u32 = 168;

#[test]
#[ignore = "a benchmark: cargo test --release -p raftyard-lsm -- --ignored --nocapture terabyte"]
fn a_terabyte_opens_and_chooses_compactions() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(directory.path(), &LsmConfig::default()).unwrap();

    for start in (0..PARTITIONS).map(|number| number * PARTITION_KEYS) {
        let span = data_span(&range(start..start + PARTITION_KEYS));
        engine.forest.align(&span);

        for tables in RUN_TABLES {
            let width = PARTITION_KEYS / tables;
            let pieces = (0..tables).map(|index| start + index * width).map(|first| {
                let table = Table::new(&engine.folder, engine.folder.new_id(), MODEL_TABLE_BYTES);
                File::create(engine.folder.path_of(table.id)).unwrap();
                Arc::new(Piece::new(
                    table.into(),
                    data_span(&range(first..first + width)),
                    None,
                    Some(MODEL_TABLE_BYTES),
                ))
            });
            engine.forest.trees(&span)[0].commit(&[], &Run::new(pieces.collect()), []);
        }
    }
    engine.sync().unwrap();
    drop(engine);

    let started = Instant::now();
    let engine = Engine::open(directory.path(), &LsmConfig::default()).unwrap();
    let elapsed = started.elapsed();
    println!("opening {} tables takes {elapsed:.2?}", table_files(&directory).len());

    let mut times: Vec<_> = (0..100)
        .map(|_| {
            let started = Instant::now();
            assert_eq!(choose(&engine, &mut None).len(), 1);
            started.elapsed()
        })
        .collect();
    times.sort();
    println!("choosing a compaction takes {:.2?} in the median, and at most {:.2?}", times[50], times[99]);
}
