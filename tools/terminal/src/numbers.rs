//! Formats numbers for display.

/// Formats a number with thousands separators.
pub fn thousands(value: u64) -> String {
    indicatif::HumanCount(value).to_string()
}

/// Formats a measured value with three digits, or as a whole number if it needs more digits.
pub fn figure(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        ..9.995 => format!("{value:.2}"),
        9.995..99.95 => format!("{value:.1}"),
        _ => thousands(value.round() as u64),
    }
}

/// Formats a size with a binary unit.
pub fn bytes(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{} {unit}", figure(bytes as f64 / 1024_u64.pow(power) as f64))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits() {
        assert_eq!([0.0, 1.234, 9.999, 99.99, 1234.5].map(figure), ["0", "1.23", "10.0", "100", "1,235"]);
    }

    #[test]
    fn thousands_are_separated_by_commas() {
        for (value, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(thousands(value), text);
        }
        assert_eq!(thousands(u64::MAX), "18,446,744,073,709,551,615");
    }
}
