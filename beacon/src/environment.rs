//! Reads a beacon's settings from environment variables: the Go package's variables, and `RAFTYARD_` variables for the rest.
//!
//! This module does not use clap or a configuration crate. Programs that link the library call it without a command line,
//! and its error type, which names the setting and the remedy, is public API.

use super::config::{BeaconConfig, BeaconConfigError, ServiceName, TlsFiles};
use super::member::{Address, AddressError, MemberId, MemberIdError};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

/// A beacon setting, which is read from an environment variable or from a key in a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The setting's key in a configuration file.
    pub key: &'static str,
    /// The setting's environment variable.
    pub variable: &'static str,
}

impl std::fmt::Display for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} in a file)", self.variable, self.key)
    }
}

const fn setting(key: &'static str, variable: &'static str) -> Setting {
    Setting { key, variable }
}

const ID: Setting = setting("id", "BROKER_ID");
const ADDRESS: Setting = setting("address", "NODE_ADDRESS");
const CLUSTER: Setting = setting("cluster", "CLUSTER");
const K8S: Setting = setting("k8s", "K8S");
const HOSTNAME: Setting = setting("hostname", "HOSTNAME");
const PORT: Setting = setting("port", "RAFTYARD_BEACON_PORT");
const LISTEN: Setting = setting("listen", "RAFTYARD_BEACON_LISTEN");
const DATA_DIR: Setting = setting("data_dir", "RAFTYARD_DATA_DIR");
const SERVICE: Setting = setting("service", "RAFTYARD_BEACON_SERVICE");
const TLS_CERTIFICATE: Setting = setting("tls_certificate", "RAFTYARD_BEACON_TLS_CERTIFICATE");
const TLS_KEY: Setting = setting("tls_key", "RAFTYARD_BEACON_TLS_KEY");
const TLS_AUTHORITY: Setting = setting("tls_authority", "RAFTYARD_BEACON_TLS_AUTHORITY");
const ALLOW_UNAUTHENTICATED: Setting = setting("allow_unauthenticated", "RAFTYARD_ALLOW_UNAUTHENTICATED");
const HEARTBEAT: Setting = setting("heartbeat_interval_ms", "RAFTYARD_BEACON_HEARTBEAT_INTERVAL_MS");
const ELECTION_MIN: Setting = setting("election_timeout_min_ms", "RAFTYARD_BEACON_ELECTION_TIMEOUT_MIN_MS");
const ELECTION_MAX: Setting = setting("election_timeout_max_ms", "RAFTYARD_BEACON_ELECTION_TIMEOUT_MAX_MS");
const PUBLISH: Setting = setting("publish_timeout_ms", "RAFTYARD_BEACON_PUBLISH_TIMEOUT_MS");
const BYTES_MAX: Setting = setting("configuration_bytes_max", "RAFTYARD_BEACON_CONFIGURATION_BYTES_MAX");

/// A setting is missing or invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvironmentError {
    /// A required setting is missing.
    #[error("{setting} is missing: {needed}")]
    Missing {
        /// The missing setting.
        setting: Setting,
        /// A description of the required value.
        needed: &'static str,
    },
    /// The value is not valid UTF-8.
    #[error("{setting} is not valid UTF-8")]
    NotText {
        /// The invalid setting.
        setting: Setting,
    },
    /// The value cannot be parsed or is not allowed.
    #[error("{setting} = {value:?}: {expected}")]
    Value {
        /// The invalid setting.
        setting: Setting,
        /// The rejected value.
        value: String,
        /// A description of the allowed values.
        expected: &'static str,
    },
    /// The value is not a valid member id.
    #[error("{setting}: {error}")]
    Id {
        /// The invalid setting.
        setting: Setting,
        /// The parse error.
        error: MemberIdError,
    },
    /// The value is not a valid address.
    #[error("{setting}: {error}")]
    Address {
        /// The invalid setting.
        setting: Setting,
        /// The parse error.
        error: AddressError,
    },
    /// A member is listed twice.
    #[error("{setting}: member {id} is listed twice")]
    Twice {
        /// The invalid setting.
        setting: Setting,
        /// The duplicated member id.
        id: MemberId,
    },
    /// The resulting [`BeaconConfig`] is invalid.
    #[error(transparent)]
    Config(#[from] BeaconConfigError),
}

type Result<T> = std::result::Result<T, EnvironmentError>;

/// Normalizes the value of the environment variable `name`. Returns `None` if the variable should be treated as unset.
///
/// An empty variable is treated as unset. The `*_PORT` variables that Kubernetes generates for a Service are also
/// treated as unset. Those variables have values such as `tcp://10.96.0.12:19877`. Quotes around the value are removed,
/// because tools such as `docker run --env-file` do not remove them.
///
/// # Errors
/// Fails if the value is not valid UTF-8. The error contains the original value.
pub fn variable_text(name: &str, value: OsString) -> std::result::Result<Option<String>, OsString> {
    let value = value.into_string()?;
    let value = value.trim();
    let bare = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
    let text = bare.unwrap_or(value);
    let is_service =
        name.ends_with("_PORT") && ["tcp://", "udp://", "sctp://"].iter().any(|kind| text.starts_with(kind));
    Ok((!text.is_empty() && !is_service).then(|| text.to_owned()))
}

impl Setting {
    /// Normalizes the raw value of this setting's environment variable, as [`variable_text`] does.
    ///
    /// # Errors
    /// Fails if the value is not valid UTF-8.
    pub fn text(self, value: Option<OsString>) -> Result<Option<String>> {
        let text = value.map_or(Ok(None), |value| variable_text(self.variable, value));
        text.map_err(|_| EnvironmentError::NotText { setting: self })
    }
}

impl BeaconConfig {
    /// All settings. docs/beacon.md describes each of them.
    pub const SETTINGS: [Setting; 18] = [
        ID,
        ADDRESS,
        CLUSTER,
        K8S,
        HOSTNAME,
        PORT,
        LISTEN,
        DATA_DIR,
        SERVICE,
        TLS_CERTIFICATE,
        TLS_KEY,
        TLS_AUTHORITY,
        ALLOW_UNAUTHENTICATED,
        HEARTBEAT,
        ELECTION_MIN,
        ELECTION_MAX,
        PUBLISH,
        BYTES_MAX,
    ];

    /// Reads the settings from environment variables.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid. The error names the variable.
    pub fn from_env() -> Result<BeaconConfig> {
        BeaconConfig::from_settings(variable)
    }

    /// Reads the settings by calling `look_up` for each of them. An empty value is treated as unset.
    ///
    /// # Errors
    /// Fails if a setting is missing or invalid, or if `look_up` fails. The error names the setting.
    pub fn from_settings(look_up: impl Fn(Setting) -> Result<Option<String>>) -> Result<BeaconConfig> {
        let settings = Settings(look_up);
        let members = settings.cluster()?;
        let (id, own) = if settings.flag(K8S)? { settings.pod(&members)? } else { settings.broker()? };
        // Prefer the address in the member list, because the other members dial it and report it as the leader's address.
        let address = members.get(&id).unwrap_or(&own).clone();
        let mut config = BeaconConfig::new(id, address);
        config.members.extend(members);
        let listen = settings.listen()?;
        config.listen = listen.or(config.listen);
        config.local_address = listen.is_none().then_some(own);
        if let Some(directory) = settings.text(DATA_DIR)? {
            config.data_dir = directory.into();
        }
        config.service = match settings.text(SERVICE)?.as_deref() {
            None | Some("raft") => ServiceName::Raft,
            Some("rafts") => ServiceName::Rafts,
            Some(other) => return Err(value(SERVICE, other, "must be raft or rafts")),
        };
        config.tls = settings.tls()?;
        config.allow_unauthenticated = settings.flag(ALLOW_UNAUTHENTICATED)?;
        for (setting, time) in [
            (HEARTBEAT, &mut config.heartbeat_interval),
            (ELECTION_MIN, &mut config.election_timeout_min),
            (ELECTION_MAX, &mut config.election_timeout_max),
            (PUBLISH, &mut config.publish_timeout),
        ] {
            if let Some(milliseconds) = settings.parsed(setting, "expected a number of milliseconds")? {
                *time = Duration::from_millis(milliseconds);
            }
        }
        if let Some(bytes) = settings.parsed(BYTES_MAX, "expected a number of bytes")? {
            config.configuration_bytes_max = bytes;
        }
        config.validate()?;
        Ok(config)
    }
}

impl TlsFiles {
    /// Reads the paths of the TLS files from environment variables, for a client of a cluster that uses TLS. Returns
    /// `None` if none of the three variables is set.
    ///
    /// # Errors
    /// Fails if only some of the three variables are set.
    pub fn from_env() -> Result<Option<TlsFiles>> {
        Settings(variable).tls()
    }
}

fn variable(setting: Setting) -> Result<Option<String>> {
    setting.text(std::env::var_os(setting.variable))
}

fn value(setting: Setting, value: &str, expected: &'static str) -> EnvironmentError {
    EnvironmentError::Value { setting, value: value.to_owned(), expected }
}

struct Settings<F>(F);

impl<F: Fn(Setting) -> Result<Option<String>>> Settings<F> {
    fn text(&self, setting: Setting) -> Result<Option<String>> {
        Ok((self.0)(setting)?.filter(|value| !value.is_empty()))
    }

    fn needed(&self, setting: Setting, needed: &'static str) -> Result<String> {
        self.text(setting)?.ok_or(EnvironmentError::Missing { setting, needed })
    }

    fn parsed<T: std::str::FromStr>(&self, setting: Setting, expected: &'static str) -> Result<Option<T>> {
        let Some(text) = self.text(setting)? else { return Ok(None) };
        text.parse().map(Some).map_err(|_| value(setting, &text, expected))
    }

    fn listen(&self) -> Result<Option<std::net::SocketAddr>> {
        let Some(text) = self.text(LISTEN)? else { return Ok(None) };
        let expected = "expected an address such as 0.0.0.0:19877, or a host name that resolves and a port";

        raftyard_node::settings::listen_address(&text).map(Some).map_err(|_| value(LISTEN, &text, expected))
    }

    fn flag(&self, setting: Setting) -> Result<bool> {
        let Some(text) = self.text(setting)? else { return Ok(false) };
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(value(setting, &text, "must be true or false")),
        }
    }

    /// Returns this member's id and address outside Kubernetes.
    fn broker(&self) -> Result<(MemberId, Address)> {
        let id = self.needed(ID, "set it to this member's id, such as 1, or set K8S=true in a StatefulSet")?;
        let id = id.parse().map_err(|error| EnvironmentError::Id { setting: ID, error })?;
        let address = self.needed(
            ADDRESS,
            "set it to the address at which the other members reach this member, such as 10.0.0.7:19877",
        )?;
        let address = address.parse().map_err(|error| EnvironmentError::Address { setting: ADDRESS, error })?;
        Ok((id, address))
    }

    /// Returns this member's id and address as a pod of a StatefulSet. `my-app-0` is member 0, with or without a domain suffix.
    fn pod(&self, members: &BTreeMap<MemberId, Address>) -> Result<(MemberId, Address)> {
        let host = self.needed(HOSTNAME, "it must contain the pod's name, and Kubernetes normally sets it")?;
        let expected = "expected the name of a StatefulSet pod, which ends in a dash and a number, such as my-app-0";
        let pod = host.split('.').next().unwrap_or_default();
        let (_, ordinal) = pod.rsplit_once('-').ok_or_else(|| value(HOSTNAME, &host, expected))?;
        if ordinal.is_empty() || !ordinal.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(value(HOSTNAME, &host, expected));
        }
        let id = ordinal.parse().map_err(|error| EnvironmentError::Id { setting: HOSTNAME, error })?;
        // Default to the port in the member list, which the other members dial.
        let listed = members.get(&id).map_or(BeaconConfig::PORT, Address::port);
        let port = self.parsed(PORT, "expected a port between 1 and 65535")?.unwrap_or(listed);
        if port == 0 {
            return Err(value(PORT, "0", "expected a port between 1 and 65535"));
        }
        let address =
            Address::new(&host, port).map_err(|error| EnvironmentError::Address { setting: HOSTNAME, error })?;
        Ok((id, address))
    }

    /// Parses the member list, `1=host:port,2=host:port`. Some lists have a second port per member, which is ignored.
    fn cluster(&self) -> Result<BTreeMap<MemberId, Address>> {
        let mut members = BTreeMap::new();
        let Some(text) = self.text(CLUSTER)? else { return Ok(members) };
        for entry in text.split(',').map(str::trim) {
            let expected = "expected a list such as 1=10.0.0.7:19877,2=10.0.0.8:19877";
            let (id, place) = entry.split_once('=').ok_or_else(|| value(CLUSTER, &text, expected))?;
            let id: MemberId = id.parse().map_err(|error| EnvironmentError::Id { setting: CLUSTER, error })?;
            let address = place.parse().or_else(|error| {
                let first = place.rsplit_once(':').filter(|(_, second)| second.parse::<u16>().is_ok());
                first.and_then(|(first, _)| first.parse().ok()).ok_or(error)
            });
            let address = address.map_err(|error| EnvironmentError::Address { setting: CLUSTER, error })?;
            if members.insert(id.clone(), address).is_some() {
                return Err(EnvironmentError::Twice { setting: CLUSTER, id });
            }
        }
        Ok(members)
    }

    fn tls(&self) -> Result<Option<TlsFiles>> {
        let files = [TLS_CERTIFICATE, TLS_KEY, TLS_AUTHORITY];
        if files.iter().map(|file| self.text(*file)).collect::<Result<Vec<_>>>()?.iter().all(Option::is_none) {
            return Ok(None);
        }
        let file = |setting| {
            self.needed(setting, "TLS requires a certificate, its private key and the CA certificate").map(Into::into)
        };
        Ok(Some(TlsFiles { certificate: file(TLS_CERTIFICATE)?, key: file(TLS_KEY)?, authority: file(TLS_AUTHORITY)? }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(variables: &[(&str, &str)]) -> std::result::Result<BeaconConfig, String> {
        let look_up = |setting: Setting| {
            let found = variables.iter().find(|(name, _)| *name == setting.variable);
            setting.text(found.map(|(_, value)| value.into()))
        };
        BeaconConfig::from_settings(look_up).map_err(|error| error.to_string())
    }

    const BROKER: [(&str, &str); 3] = [
        ("BROKER_ID", "1"),
        ("NODE_ADDRESS", "10.0.0.1:7001"),
        // The list includes this member's own entry, a second port and spaces.
        ("CLUSTER", "1=10.0.0.1:7001,2=10.0.0.2:7001:9000, 3=[::1]:7001"),
    ];

    #[test]
    fn variables_of_the_go_package_keep_their_meaning() {
        let config = from(&BROKER).expect("valid");
        assert_eq!((config.id.as_str(), config.address.to_string()), ("1", "10.0.0.1:7001".to_owned()));
        let others: Vec<_> = config.others().map(|(id, address)| format!("{id}={address}")).collect();
        assert_eq!(others, ["2=10.0.0.2:7001", "3=[::1]:7001"]);
        assert_eq!(config.data_dir.to_str(), Some("raftyard-beacon-1"));
        assert_eq!(config.local_address.as_ref().expect("a default").to_string(), "10.0.0.1:7001");
        let times = [config.heartbeat_interval, config.election_timeout_min, config.election_timeout_max];
        assert_eq!(times.map(|time| time.as_millis()), [150, 1500, 3000]);
        // Without a member list, the cluster has one member.
        assert_eq!(from(&BROKER[..2]).expect("valid").others().count(), 0);
    }

    #[test]
    fn pod_id_is_its_ordinal_and_the_k8s_flag_ignores_case() {
        let list = ("CLUSTER", "0=my-app-0.my-app:5000,1=my-app-1.my-app:5000");
        for yes in ["true", "TRUE", "True"] {
            let config = from(&[("K8S", yes), ("HOSTNAME", "my-app-1"), ("RAFTYARD_BEACON_PORT", "5000"), list]);
            let config = config.expect("valid");
            assert_eq!((config.id.as_str(), config.address.to_string()), ("1", "my-app-1.my-app:5000".to_owned()));
            assert_eq!(config.local_address.expect("a default").port(), 5000);
        }
        let alone = from(&[("K8S", "true"), ("HOSTNAME", "my-app-0")]).expect("valid");
        assert_eq!(alone.address.to_string(), "my-app-0:19877");
    }

    #[test]
    fn variables_that_kubernetes_generates_are_accepted() {
        let pod = [
            ("K8S", "true"),
            // The host name of a pod with `setHostnameAsFQDN`.
            ("HOSTNAME", "my-app-1.my-app.default.svc.cluster.local"),
            ("CLUSTER", "0=my-app-0.my-app:5000,1=my-app-1.my-app:5000"),
            // Kubernetes sets this for a Service named `raftyard-beacon`.
            ("RAFTYARD_BEACON_PORT", "tcp://10.96.0.12:19877"),
        ];
        let config = from(&pod).expect("valid");
        assert_eq!((config.id.as_str(), config.others().count()), ("1", 1));
        assert_eq!(config.local_address.expect("a default").port(), 5000, "where the others look for it");
    }

    #[test]
    fn variables_are_unquoted_and_empty_or_service_values_are_ignored() {
        for (name, value, means) in [
            ("CLUSTER", "1=a:1", Some("1=a:1")),
            ("CLUSTER", "\"1=a:1\"", Some("1=a:1")),
            ("CLUSTER", " '1=a:1'\r", Some("1=a:1")),
            ("CLUSTER", "\"", Some("\"")),
            ("CLUSTER", "", None),
            ("CLUSTER", "\"\"", None),
            ("RAFTYARD_CLIENT_PORT", "tcp://10.0.0.1:6379", None),
            ("RAFTYARD_PEERS", "tcp://10.0.0.1:6379", Some("tcp://10.0.0.1:6379")),
        ] {
            assert_eq!(variable_text(name, value.into()).expect("text").as_deref(), means, "{name}={value}");
        }
    }

    #[test]
    fn every_error_names_the_variable_or_its_value() {
        let with = |name: &'static str, value: &'static str| -> Vec<(&str, &str)> {
            [(name, value)].into_iter().chain(BROKER).collect()
        };
        let k8s = |host| vec![("K8S", "true"), ("HOSTNAME", host)];
        for (variables, words) in [
            (vec![], "BROKER_ID (id in a file) is missing"),
            (vec![BROKER[0]], "NODE_ADDRESS (address in a file) is missing"),
            (with("BROKER_ID", "a b"), "BROKER_ID"),
            (with("NODE_ADDRESS", "here"), "\"here\""),
            (with("CLUSTER", "here"), "CLUSTER"),
            (with("CLUSTER", "1=a:1,"), "CLUSTER"),
            (with("CLUSTER", "1=a:1,1=b:1"), "member 1 is listed twice"),
            (with("CLUSTER", "2=a"), "\"a\""),
            (with("CLUSTER", "2=a:1:b"), "\"a:1:b\""),
            (with("CLUSTER", "2=a:1,3=a:1"), "both have the address a:1"),
            (with("K8S", "yes"), "K8S"),
            (vec![("K8S", "true")], "HOSTNAME (hostname in a file) is missing"),
            (k8s("app"), "HOSTNAME"),
            (k8s("my-app-7d9f-x2x"), "\"my-app-7d9f-x2x\""),
            (with("RAFTYARD_BEACON_LISTEN", "7001"), "RAFTYARD_BEACON_LISTEN"),
            (with("RAFTYARD_BEACON_SERVICE", "Raft"), "RAFTYARD_BEACON_SERVICE"),
            (with("RAFTYARD_BEACON_TLS_KEY", "key.pem"), "RAFTYARD_BEACON_TLS_CERTIFICATE"),
            (with("RAFTYARD_BEACON_HEARTBEAT_INTERVAL_MS", "soon"), "\"soon\""),
            (with("RAFTYARD_BEACON_HEARTBEAT_INTERVAL_MS", "9000"), "heartbeat_interval = 9s"),
            (with("RAFTYARD_BEACON_CONFIGURATION_BYTES_MAX", "-1"), "RAFTYARD_BEACON_CONFIGURATION_BYTES_MAX"),
        ] {
            let error = from(&variables).expect_err(words);
            assert!(error.contains(words), "{error:?} should name {words:?}");
        }
    }
}
