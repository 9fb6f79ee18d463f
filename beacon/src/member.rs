//! Member ids and addresses.

use std::borrow::Borrow;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;

/// The id of a member: the value of the `BROKER_ID` environment variable, or the ordinal of a Kubernetes pod. The id is
/// a string, because the beacon's protocol uses string ids.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(Arc<str>);

/// The text is not a valid [`MemberId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid member id {text:?}: expected 1 to {} letters, digits, dots, dashes or underscores",
    MemberId::BYTES_MAX
)]
pub struct MemberIdError {
    /// The rejected text, truncated if it is long.
    pub text: String,
}

impl MemberId {
    /// The maximum length of an id, in bytes.
    pub const BYTES_MAX: usize = 64;

    /// Returns the id as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for MemberId {
    type Err = MemberIdError;

    fn from_str(text: &str) -> Result<MemberId, MemberIdError> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if text.is_empty() || text.len() > MemberId::BYTES_MAX || !text.chars().all(allowed) {
            return Err(MemberIdError { text: text.chars().take(MemberId::BYTES_MAX).collect() });
        }
        Ok(MemberId(text.into()))
    }
}

impl Borrow<str> for MemberId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A member's address: a host name or IP address, and a port. The text form is `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    host: Arc<str>,
    port: u16,
}

/// The text is not a valid [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {text:?}: expected host:port, such as 10.0.0.7:19877, [::1]:19877 or node-1.example:19877")]
pub struct AddressError {
    /// The rejected text.
    pub text: String,
}

impl Address {
    /// Creates an address from a host and a port. Write an IPv6 host in brackets.
    ///
    /// # Errors
    /// Fails if the host is invalid or the port is zero.
    pub fn new(host: &str, port: u16) -> Result<Address, AddressError> {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_host = match bare {
            Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
            None => {
                let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
                !host.is_empty() && host.len() <= 253 && host.chars().all(allowed)
            }
        };
        if !is_host || port == 0 {
            return Err(AddressError { text: format!("{host}:{port}") });
        }
        Ok(Address { host: host.into(), port })
    }

    /// Returns the host. An IPv6 address includes its brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, which is never zero.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the host's IP address, unless that requires a lookup.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        match self.host.trim_matches(['[', ']']) {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok(),
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Address, AddressError> {
        let error = || AddressError { text: text.to_owned() };
        let (host, port) = text.rsplit_once(':').ok_or_else(error)?;
        Address::new(host, port.parse().map_err(|_| error())?).map_err(|_| error())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_round_trip_and_errors_quote_invalid_ones() {
        for good in ["127.0.0.1:80", "[::1]:19877", "app-0.app.default.svc:1", "localhost:65535"] {
            assert_eq!(good.parse::<Address>().expect(good).to_string(), good);
        }
        for bad in ["", "localhost", ":80", "localhost:", "localhost:0", "a:b:80", "http://a:80", "a:65536", "[x]:80"] {
            let error = bad.parse::<Address>().expect_err(bad).to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }

    #[test]
    fn id_rejects_separators_non_ascii_and_invalid_lengths() {
        for bad in ["", "a=b", "a,b", "a b", "a\nb", "\u{e9}", &"x".repeat(65)] {
            bad.parse::<MemberId>().expect_err(bad);
        }
        assert_eq!("my-app.0_1".parse::<MemberId>().expect("an id").as_str(), "my-app.0_1");
    }
}
