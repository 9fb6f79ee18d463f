//! Numbers in arguments and values.

use crate::reply::answer::ErrorText;

pub(super) const OVERFLOW: &str = "ERR increment or decrement would overflow";
/// Decimal places of a sum, as in Redis.
const PLACES: usize = 17;
/// Maximum length of a number in bytes.
const NUMBER_BYTES_MAX: usize = 5 << 10;

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(Some(bytes).filter(|bytes| bytes.len() < NUMBER_BYTES_MAX)?).ok()
}

/// Parses an integer as strictly as Redis does: no plus sign, whitespace or leading zeros.
pub(crate) fn parse_integer(bytes: &[u8]) -> Result<i64, ErrorText> {
    let plain = matches!(bytes, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let number = text(bytes).filter(|_| plain).and_then(|text| text.parse().ok());
    number.ok_or("ERR value is not an integer or out of range".into())
}

/// A floating-point number. Redis adds in `long double`, which differs between processors. Decimal arithmetic gives the
/// same result everywhere, and also yields 0.3 for 0.1 + 0.2.
#[derive(Clone, Copy, Debug)]
pub(super) struct Float {
    pub(super) binary: f64,
    /// In units of the last decimal place, or `None` if the number is too large.
    decimal: Option<i128>,
}

impl Float {
    pub(super) const ZERO: Float = Float { binary: 0.0, decimal: Some(0) };

    pub(super) fn parse(bytes: &[u8]) -> Result<Float, ErrorText> {
        let text = text(bytes).unwrap_or_default();
        let binary = text.parse::<f64>().ok().filter(|number| !number.is_nan());
        let binary = binary.ok_or("ERR value is not a valid float")?;
        let has_exponent = bytes.contains(&b'e') || bytes.contains(&b'E');
        let decimal = if has_exponent { decimal(&binary.to_string()) } else { decimal(text) };
        Ok(Float { binary, decimal })
    }

    /// The sum as it is stored.
    pub(super) fn sum(self, other: Float) -> Result<String, ErrorText> {
        let binary = self.binary + other.binary;
        if !binary.is_finite() {
            return Err("ERR increment would produce NaN or Infinity".into());
        }
        let Some(sum) = self.decimal.zip(other.decimal).and_then(|(one, other)| one.checked_add(other)) else {
            return Ok(binary.to_string());
        };
        let (sign, units, one) = (if sum < 0 { "-" } else { "" }, sum.unsigned_abs(), 10u128.pow(PLACES as u32));
        let text = format!("{sign}{}.{:0PLACES$}", units / one, units % one);
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

fn decimal(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    format!("{whole}{fraction:0<PLACES$.PLACES$}").parse().ok()
}
