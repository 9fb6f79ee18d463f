//! A beacon's settings and their validation.

use super::listening::AUTOMATIC;
use super::member::{Address, MemberId};
use super::protocol::Settings;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of one beacon member. [`BeaconConfig::new`] takes the member's id and address, and uses defaults for
/// the other settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeaconConfig {
    /// This member's id.
    pub id: MemberId,
    /// The address at which the other members reach this member. [`leader_url`](super::Beacon::leader_url) returns this
    /// address while this member is the leader.
    pub address: Address,
    /// The id and address of every member. The list must be the same on all members. If the list does not include this
    /// member, the beacon adds it automatically. Messages from unlisted members are rejected.
    pub members: BTreeMap<MemberId, Address>,
    /// The address to listen on. While this has its default, the beacon listens on `local_address` and on loopback,
    /// through which its host publishes. Default: `0.0.0.0:0`, which stands for that choice.
    ///
    /// If this is `None`, the beacon does not listen on a port. You must then add the beacon's
    /// [services](super::Beacon::services) to your own gRPC server at `address`.
    pub listen: Option<SocketAddr>,
    /// This member's address as its own host knows it. A name is resolved when the beacon starts. If this is `None`,
    /// the beacon listens only on `listen`. Default: `address`.
    pub local_address: Option<Address>,
    /// The directory that stores the member's votes and the current configuration. It must be on persistent storage and
    /// must never be lost. It is created if it does not exist. Default: `raftyard-beacon-ID`.
    pub data_dir: PathBuf,
    /// The gRPC service name that this member uses to call the other members. A member always accepts calls under both
    /// `raft.Raft` and `rafts.Raft`, regardless of this setting. Default: [`ServiceName::Raft`].
    pub service: ServiceName,
    /// The files for mutual TLS. If set, traffic is encrypted and every caller must present a valid certificate.
    /// Default: `None`, which means plaintext, as in the Go package `aberic/raft`.
    pub tls: Option<TlsFiles>,
    /// Whether any host may publish through the operator service although `tls` is not set. Default: `false`, which
    /// accepts publications only from loopback.
    pub allow_unauthenticated: bool,
    /// The interval between heartbeats. Must be at most a third of `election_timeout_min`. Default: 150 ms.
    pub heartbeat_interval: Duration,
    /// The minimum time without contact from a leader before a member starts an election. Default: 1.5 s.
    pub election_timeout_min: Duration,
    /// The maximum time without contact from a leader before a member starts an election. Must be greater than
    /// `election_timeout_min`. Default: 3 s.
    pub election_timeout_max: Duration,
    /// How long the leader waits for a majority to store a new configuration. After this time, the publication fails
    /// with [`PublishError::Unknown`](super::PublishError::Unknown). Default: 5 s.
    pub publish_timeout: Duration,
    /// The maximum size, in bytes, of a configuration that this member publishes. The limit does not apply to
    /// configurations that this member receives as a follower. Keep configurations small, because every heartbeat
    /// carries the whole configuration. Default: 1 MiB.
    pub configuration_bytes_max: usize,
    /// The maximum number of configurations that can wait in the queue to be published. Default: 64.
    pub publishes_max: usize,
}

/// The gRPC service name that members use to call each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceName {
    /// `raft.Raft`.
    #[default]
    Raft,
    /// `rafts.Raft`, the name used by the `rafts` variant of the Go package `aberic/raft`.
    Rafts,
}

/// PEM files for mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This member's certificate, followed by any intermediate certificates. It must be valid for the host in the
    /// member's `address`.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The certificate of the CA that signed every member's certificate.
    pub authority: PathBuf,
}

/// An invalid value in a [`BeaconConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BeaconConfigError {
    /// There are more than [`BeaconConfig::MEMBERS_MAX`] members.
    #[error("the setting `members` lists {members} members, but the maximum is {}", BeaconConfig::MEMBERS_MAX)]
    Members {
        /// The number of members.
        members: usize,
    },
    /// Two members have the same address.
    #[error("members {first} and {second} both have the address {address}")]
    SameAddress {
        /// The first member.
        first: MemberId,
        /// The second member.
        second: MemberId,
        /// The address that both members have.
        address: Address,
    },
    /// `data_dir` is an empty path.
    #[error("data_dir is empty: specify a directory")]
    DataDirEmpty,
    /// A duration is out of range.
    #[error("{field} = {value:?}: must be between 1ms and {:?}", BeaconConfig::DURATION_MAX)]
    Duration {
        /// The name of the field.
        field: &'static str,
        /// The rejected value.
        value: Duration,
    },
    /// The heartbeat interval is too long for the election timeout.
    #[error(
        "heartbeat_interval = {interval:?}: must be at most a third of election_timeout_min ({election:?}); \
         otherwise one lost heartbeat can depose the leader"
    )]
    Heartbeat {
        /// The value of `heartbeat_interval`.
        interval: Duration,
        /// The value of `election_timeout_min`.
        election: Duration,
    },
    /// The maximum election timeout is not greater than the minimum.
    #[error(
        "election_timeout_max = {max:?}: must be greater than election_timeout_min ({min:?}); otherwise all members \
         start elections at the same time"
    )]
    Election {
        /// The value of `election_timeout_min`.
        min: Duration,
        /// The value of `election_timeout_max`.
        max: Duration,
    },
    /// A number is out of range.
    #[error("{field} = {value}: must be between 1 and {max}")]
    Range {
        /// The name of the field.
        field: &'static str,
        /// The rejected value.
        value: usize,
        /// The maximum allowed value.
        max: usize,
    },
}

impl BeaconConfig {
    /// The maximum number of members.
    pub const MEMBERS_MAX: usize = 32;
    /// The maximum value of each interval and timeout.
    pub const DURATION_MAX: Duration = Duration::from_secs(60 * 60);
    /// The maximum value of `configuration_bytes_max`. This limit keeps messages below 4 MiB, which is the default
    /// maximum message size in other gRPC implementations.
    pub const CONFIGURATION_BYTES_MAX: usize = (4 << 20) - (64 << 10);
    /// The maximum value of `publishes_max`.
    pub const PUBLISHES_MAX: usize = 1024;
    /// The default port.
    pub const PORT: u16 = 19877;

    /// Returns the default settings for a cluster with one member. For a larger cluster, add the other members to the
    /// `members` field.
    #[must_use]
    pub fn new(id: MemberId, address: Address) -> BeaconConfig {
        BeaconConfig {
            members: BTreeMap::from([(id.clone(), address.clone())]),
            listen: Some(AUTOMATIC),
            local_address: Some(address.clone()),
            data_dir: format!("raftyard-beacon-{id}").into(),
            id,
            address,
            service: ServiceName::default(),
            tls: None,
            allow_unauthenticated: false,
            heartbeat_interval: Duration::from_millis(150),
            election_timeout_min: Duration::from_millis(1500),
            election_timeout_max: Duration::from_millis(3000),
            publish_timeout: Duration::from_secs(5),
            configuration_bytes_max: 1 << 20,
            publishes_max: 64,
        }
    }

    /// Checks that every setting is valid.
    ///
    /// # Errors
    /// Returns an error for the first invalid setting. The error names the field and the allowed values.
    pub fn validate(&self) -> Result<(), BeaconConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return Err(BeaconConfigError::DataDirEmpty);
        }
        self.validate_members()?;
        for (field, value) in [
            ("heartbeat_interval", self.heartbeat_interval),
            ("election_timeout_min", self.election_timeout_min),
            ("election_timeout_max", self.election_timeout_max),
            ("publish_timeout", self.publish_timeout),
        ] {
            if value < Duration::from_millis(1) || value > Self::DURATION_MAX {
                return Err(BeaconConfigError::Duration { field, value });
            }
        }
        let (min, max) = (self.election_timeout_min, self.election_timeout_max);
        if self.heartbeat_interval > min / 3 {
            return Err(BeaconConfigError::Heartbeat { interval: self.heartbeat_interval, election: min });
        }
        if max <= min {
            return Err(BeaconConfigError::Election { min, max });
        }
        for (field, value, max) in [
            ("configuration_bytes_max", self.configuration_bytes_max, Self::CONFIGURATION_BYTES_MAX),
            ("publishes_max", self.publishes_max, Self::PUBLISHES_MAX),
        ] {
            if !(1..=max).contains(&value) {
                return Err(BeaconConfigError::Range { field, value, max });
            }
        }
        Ok(())
    }

    fn validate_members(&self) -> Result<(), BeaconConfigError> {
        if self.members.len() > Self::MEMBERS_MAX {
            return Err(BeaconConfigError::Members { members: self.members.len() });
        }
        let mut places = BTreeMap::from([(&self.address, &self.id)]);
        for (second, address) in self.others() {
            if let Some(first) = places.insert(address, second) {
                let (first, second, address) = (first.clone(), second.clone(), address.clone());
                return Err(BeaconConfigError::SameAddress { first, second, address });
            }
        }
        Ok(())
    }

    /// The other members.
    pub(super) fn others(&self) -> impl Iterator<Item = (&MemberId, &Address)> {
        self.members.iter().filter(|(id, _)| **id != self.id)
    }

    pub(super) fn settings(&self) -> Settings {
        Settings {
            id: self.id.clone(),
            url: self.address.to_string(),
            others: self.others().map(|(id, _)| id.clone()).collect(),
            heartbeat_interval: self.heartbeat_interval,
            election_timeout_min: self.election_timeout_min,
            election_timeout_max: self.election_timeout_max,
            publish_timeout: self.publish_timeout,
            configuration_bytes_max: self.configuration_bytes_max,
            publishes_max: self.publishes_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> BeaconConfig {
        let address = |text: &str| text.parse::<Address>().expect("an address");
        let id = |text: &str| text.parse::<MemberId>().expect("an id");
        let mut config = BeaconConfig::new(id("1"), address("127.0.0.1:7001"));
        config.members.insert(id("2"), address("127.0.0.1:7002"));
        config
    }

    #[test]
    fn an_error_names_the_field_and_the_value() {
        good().validate().expect("the defaults are valid");
        let ms = Duration::from_millis;
        let cases: [(BeaconConfig, &str); 10] = [
            (BeaconConfig { data_dir: PathBuf::new(), ..good() }, "data_dir"),
            (BeaconConfig { heartbeat_interval: ms(0), ..good() }, "heartbeat_interval = 0ns"),
            (BeaconConfig { heartbeat_interval: ms(501), ..good() }, "heartbeat_interval = 501ms"),
            (BeaconConfig { election_timeout_max: ms(1500), ..good() }, "election_timeout_max = 1.5s"),
            (BeaconConfig { election_timeout_min: Duration::MAX, ..good() }, "election_timeout_min"),
            (BeaconConfig { publish_timeout: Duration::ZERO, ..good() }, "publish_timeout = 0ns"),
            (BeaconConfig { configuration_bytes_max: 0, ..good() }, "configuration_bytes_max = 0"),
            (BeaconConfig { configuration_bytes_max: 4 << 20, ..good() }, "configuration_bytes_max = 4194304"),
            (BeaconConfig { publishes_max: 0, ..good() }, "publishes_max = 0"),
            (BeaconConfig { address: "127.0.0.1:7002".parse().expect("valid"), ..good() }, "both have the address"),
        ];
        for (config, words) in cases {
            let error = config.validate().expect_err(words).to_string();
            assert!(error.contains(words), "{error:?} should name {words:?}");
        }
    }
}
