//! The values that the workload writes. Their bytes are derived from the group and a number, so a reader can verify them.

use raftyard::GroupId;
use raftyard_testkit::Rng;

/// Maximum number of values per run. The high bits of a number identify the run, so numbers are unique across runs.
pub(crate) const NUMBERS_PER_RUN: u64 = 1 << 32;

/// Length of the number at the start of a value.
const NUMBER_BYTES: usize = 8;

/// Builds a value: the number, followed by bytes derived from the number and the group. Sizes range from 8 bytes to more than a
/// block.
pub(crate) fn value_of(group: GroupId, number: u64) -> Vec<u8> {
    let mut rng = Rng::new(number ^ group.0.rotate_left(48));
    let bytes = match rng.below(20) {
        0 => 4096 + rng.below(4096),
        1..=4 => rng.below(1500),
        _ => rng.below(150),
    };
    let mut value = vec![0; NUMBER_BYTES + bytes as usize];
    rng.fill(&mut value);
    value[..NUMBER_BYTES].copy_from_slice(&number.to_le_bytes());
    value
}

/// Returns the number of a value, if the value is intact and belongs to this group.
pub(crate) fn number_of(group: GroupId, value: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(*value.first_chunk::<NUMBER_BYTES>()?);
    (value == value_of(group, number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_with_a_changed_byte_or_the_wrong_group_is_rejected() {
        for number in [0, 1, NUMBERS_PER_RUN + 7] {
            let value = value_of(GroupId(3), number);
            assert_eq!(number_of(GroupId(3), &value), Some(number));
            for position in 0..value.len() {
                let mut other = value.clone();
                other[position] ^= 1;
                assert_eq!(number_of(GroupId(3), &other), None, "byte {position}");
            }
        }
        let long = (0..100).map(|number| value_of(GroupId(3), number)).find(|value| value.len() > 100);
        assert_eq!(number_of(GroupId(4), &long.expect("some are long")), None, "another group's");
        assert_eq!(number_of(GroupId(3), b"short"), None);
    }
}
