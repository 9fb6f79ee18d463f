use super::*;

fn new_writer(is_interleaved: bool) -> Writer<Vec<u8>> {
    Writer::new(Vec::new(), Contents::new(Header { id: 7, identity: ClusterId::new(9), is_interleaved }))
}

fn halves() -> [KeyRange; 2] {
    [KeyRange::new("", "m"), KeyRange { start: "m".into(), end: None }]
}

/// A backup of version 1, whose second range was copied twice.
fn sequential() -> (Vec<u8>, Backup) {
    let mut writer = new_writer(false);
    let [left, right] = halves();

    for (range, chunk, is_complete) in [(&left, "one", true), (&right, "abandoned", false), (&right, "two", true)] {
        writer.begin_range(0, range).unwrap();
        writer.write_chunk(0, chunk.as_bytes()).unwrap();
        if is_complete {
            writer.end_range(0, false).unwrap();
        }
    }

    let backup = writer.finish(3, 0, Consistency::Unrecorded).unwrap();
    (writer.output, backup)
}

/// A backup of version 2, whose second range was complete first.
fn interleaved() -> Vec<u8> {
    let mut writer = new_writer(true);

    for (slot, range) in (0..).zip(halves()) {
        writer.begin_range(slot, &range).unwrap();
    }
    for (slot, chunk) in [(0, "o"), (1, "tw"), (0, "ne"), (1, "o")] {
        writer.write_chunk(slot, chunk.as_bytes()).unwrap();
    }
    for slot in [1, 0] {
        writer.end_range(slot, true).unwrap();
    }

    writer.finish(3, 0, Consistency::Unrecorded).unwrap();
    writer.output
}

fn read_all(bytes: &[u8]) -> Result<(Backup, Vec<Vec<u8>>), BackupError> {
    let mut reader = Reader::new(io::Cursor::new(bytes));
    let backup = reader.scan()?;

    let cursors: Vec<_> = reader.contents.parts.values().map(Part::start).collect();
    let read = |mut cursor| std::iter::from_fn(|| reader.read_chunk(&mut cursor).unwrap()).flatten().collect();
    Ok((backup, cursors.into_iter().map(read).collect()))
}

#[test]
fn an_abandoned_copy_is_skipped_and_the_format_is_stable() {
    let (bytes, backup) = sequential();

    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (150, 661_626_771));
    assert_eq!((backup.partitions, backup.bytes), (2, 6));
    assert_eq!(read_all(&bytes).unwrap(), (backup, vec!["one".into(), "two".into()]));
}

#[test]
fn interleaved_snapshots_are_separated_and_their_format_is_stable() {
    let bytes = interleaved();

    assert_eq!(read_all(&bytes).unwrap().1, [b"one", b"two"]);
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (140, 2_783_779_431));
}

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    for bytes in [sequential().0, interleaved()] {
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 0x10;

            for corrupt in [&changed, &bytes[..position]] {
                assert!(matches!(read_all(corrupt), Err(BackupError::Invalid(_))), "byte {position}");
            }
        }
    }
}

#[test]
fn a_backup_can_be_continued_after_any_truncation() {
    let bytes = interleaved();

    for length in 0..bytes.len() {
        let mut reader = Reader::new(io::Cursor::new(&bytes[..length]));
        reader.scan().unwrap_err();

        let gaps = reader.contents.gaps();
        let mut writer = Writer::new(bytes[..reader.contents.length as usize].to_vec(), reader.contents);
        for (range, data) in halves().iter().zip([b"one", b"two"]) {
            if gaps.iter().any(|gap| gap.overlaps(range)) {
                writer.begin_range(0, range).unwrap();
                writer.write_chunk(0, data).unwrap();
                writer.end_range(0, true).unwrap();
            }
        }

        assert!(writer.finish(3, 0, Consistency::Unrecorded).unwrap().is_checked());
        assert_eq!(read_all(&writer.output).unwrap().1, [b"one", b"two"]);
    }
}

#[test]
fn overlapping_and_missing_ranges_are_rejected() {
    let mut writer = new_writer(true);
    writer.begin_range(0, &KeyRange::new("g", "p")).unwrap();
    writer.end_range(0, false).unwrap();

    for range in halves() {
        writer.begin_range(0, &range).unwrap();
        writer.end_range(0, false).unwrap_err();
    }
    writer.finish(0, 0, Consistency::Unrecorded).unwrap_err();
}

#[test]
fn the_trailer_has_the_consistency_after_the_numbers_of_earlier_releases() {
    let trailer_of = |consistency| {
        let mut writer = new_writer(true);
        writer.begin_range(0, &KeyRange::default()).unwrap();
        writer.end_range(0, true).unwrap();

        let start = writer.output.len() + PREFIX_BYTES;
        writer.finish(3, 0, consistency).unwrap();
        assert_eq!(read_all(&writer.output).unwrap().0.consistency, consistency);
        writer.output[start..writer.output.len() - CHECKSUM_BYTES].to_vec()
    };

    assert_eq!(trailer_of(Consistency::Unrecorded), [1, 3, 1]);
    assert_eq!(trailer_of(Consistency::OneMoment), [1, 3, 1, 0, 1]);
    assert_eq!(trailer_of(Consistency::Resumed), [1, 3, 1, 0, 8]);
    assert_eq!(decode_extended::<u64, usize>(&trailer_of(Consistency::OneMoment)).unwrap(), (3, Some(1)));
    assert_eq!(Consistency::from_code(100), Consistency::Unrecorded);
}
