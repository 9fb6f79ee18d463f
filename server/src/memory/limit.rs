//! Parses `maxmemory`.

use super::UNLIMITED;
use raftyard_terminal::value::Unit;
use std::str::FromStr;

/// The smallest limit. A smaller number almost certainly lacks its unit.
const BYTES_MIN: u64 = 1_000_000;
const EXPECTED: &str =
    "a size of at least 1mb such as 512mb or 1.5GiB, a share of the available memory such as 50%, or 0 for no limit";

/// The value of `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Setting {
    Bytes(u64),
    /// A share of the available memory.
    Percent(f64),
    Unlimited,
}

impl Default for Setting {
    /// The other half is for log entries, requests, replies, snapshots in progress and fragmentation.
    fn default() -> Setting {
        Setting::Percent(50.0)
    }
}

impl Setting {
    pub(super) fn resolve(self, available: Option<u64>) -> u64 {
        match (self, available) {
            (Setting::Bytes(bytes), _) => bytes,
            (Setting::Percent(percent), Some(bytes)) => BYTES_MIN.max((bytes as f64 * percent / 100.0) as u64),
            (Setting::Percent(_), None) | (Setting::Unlimited, _) => UNLIMITED,
        }
    }
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Setting, String> {
        let number = |text: &str| {
            let digits = text.trim().replace('_', "");
            digits.parse::<f64>().ok().filter(|_| !digits.contains(['e', 'E', '-']))
        };
        // A size without a unit may have a fraction, because scripts compute it from the host's memory.
        let bytes =
            Unit::Bytes.parse(text).or_else(|| Some(number(text).filter(|bytes| bytes.is_finite())?.ceil() as u64));
        match (text.strip_suffix('%').and_then(number), bytes) {
            (Some(percent), _) if percent > 0.0 && percent <= 100.0 => Ok(Setting::Percent(percent)),
            (_, Some(0)) => Ok(Setting::Unlimited),
            (_, Some(bytes)) if (BYTES_MIN..i64::MAX as u64).contains(&bytes) => Ok(Setting::Bytes(bytes)),
            _ => Err(EXPECTED.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_accepted_in_the_usual_notations() {
        for (texts, bytes) in [
            (&["512mb", "512MB", "512 MiB", "512Mi", "0.5gb", "536870912", "536_870_912", "524288kb"][..], 512 << 20),
            (&["2g", "2G", "2000m", "2000000000b"], 2_000_000_000),
            (&["25%", "25 %", "1GiB"], 1 << 30),
            (&["0", "0mb"], UNLIMITED),
        ] {
            for text in texts {
                assert_eq!(text.parse::<Setting>().map(|setting| setting.resolve(Some(4 << 30))), Ok(bytes), "{text}");
            }
        }
        for text in ["", "512", "-1", "mb", "1.2.3gb", "1,5gb", "4 gigs", "0%", "101%", "1e9", "99999999tb", "5é"] {
            text.parse::<Setting>().expect_err(text);
        }
    }

    #[test]
    fn the_default_is_half_of_the_available_memory() {
        assert_eq!(Setting::default().resolve(Some(2 << 30)), 1 << 30);
        assert_eq!(Setting::default().resolve(None), UNLIMITED);
    }
}
