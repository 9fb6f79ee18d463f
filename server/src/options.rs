//! The options of `raftyard serve`, from flags, `RAFTYARD_` variables and a TOML file. All three use the same names,
//! and they take precedence in that order.
//!
//! The sources are merged here, because clap's `env` feature and layering crates such as figment keep only the value
//! with the highest precedence. This module also needs the overridden values: it validates the whole file, and it warns
//! when one password replaces another. In addition, an error must never show a password, and variables are normalized
//! as [`variable_text`] describes.

mod cluster;
mod keys;
mod listening;
#[cfg(test)]
mod notation_tests;
#[cfg(test)]
mod reference_tests;
mod values;

pub(super) use cluster::Cluster;
pub(super) use listening::ResolveError;

use super::address::Ports;
use super::credentials::{Credentials, Password};
use super::slots::Slots;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use keys::{KEYS, Key};
use raftyard_beacon::{Address, MemberId, TlsFiles, variable_text};
use raftyard_node::NodeId;
use raftyard_node::settings::{IoDriver, NodeConfig};
use raftyard_terminal::beacon_file::FileError;
use raftyard_terminal::toml_file::{self, TomlFileError, to_setting_text};
use raftyard_terminal::{password, value};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tracing::level_filters::LevelFilter;

/// Maximum size of a request, chosen so that its command fits into a log entry.
const REQUEST_BYTES_MAX: usize = 8 << 20;
pub(super) const GROUPS: u16 = 64;
/// The table in the file with the beacon's settings.
const BEACON: &str = "beacon";

/// The command line of `raftyard serve`, not parsed yet.
#[derive(Clone, Debug)]
pub struct ServeArgs {
    config: Option<PathBuf>,
    /// The flags' values, in the order of the keys.
    flags: Vec<Option<String>>,
}

/// All options, as far as they are set.
#[derive(Debug)]
pub(super) struct Options {
    id: Option<NodeId>,
    peers: Option<BTreeMap<NodeId, Ports>>,
    address: Option<Ports>,
    client_port: Option<u16>,
    listen: Option<IpAddr>,
    /// Nodes of the cluster that this node should join.
    pub(super) join: Vec<Address>,
    pub(super) replicas: Option<usize>,
    /// Empty if none is named.
    pub(super) zone: String,
    /// The client port of the first core.
    pub(super) core_port: Option<u16>,
    pub(super) admin: AdminPort,
    pub(super) credentials: Credentials,
    /// Whether other hosts may use the client ports without a password, and may publish in the beacon without TLS.
    pub(super) allow_unauthenticated: bool,
    pub(super) tls_dir: Option<PathBuf>,
    pub(super) tls_peers: raftyard_node::settings::TlsMode,
    pub(super) tls_clients: bool,
    pub(super) tls_admin: bool,
    tls_beacon: bool,
    pub(super) log_json: bool,
    pub(super) log_level: Option<LevelFilter>,
    entry_bytes_max: Option<usize>,
    /// `None`: the same as when the data directory was created.
    pub(super) slots: Option<Slots>,
    pub(super) maxmemory: super::memory::Setting,
    pub(super) limits: Limits,
    pub(super) node: NodeConfig,
    pub(super) placement_cores: Option<u16>,
    pub(super) busy_poll: Duration,
    pub(super) io_driver: IoDriver,
    pub(super) wal_index_bytes_max: Option<u64>,
    pub(super) wal_dirs: Vec<PathBuf>,
    /// Settings that are valid but probably unintended.
    pub(super) warnings: Vec<String>,
    /// The settings file, while its values are being applied.
    current_file: Option<PathBuf>,
    /// The beacon's settings in the file.
    beacon: Option<(PathBuf, toml::Table)>,
}

/// Limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Maximum number of connections. A further connection gets an error and is closed.
    pub(super) connections_max: usize,
    /// Maximum size of a request.
    pub(super) request_bytes_max: usize,
    /// Maximum number of in-flight requests per connection. Further requests wait in the socket's buffer.
    pub(super) pipeline_max: usize,
    /// Maximum total size of in-flight requests on all connections. Further large requests are rejected.
    pub(super) in_flight_bytes_max: usize,
    /// A connection is closed if the client pauses for this long within a request or while replies wait for it.
    pub(super) client_timeout: Duration,
}

/// Where the admin port is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdminPort {
    /// On loopback, above the port for clients, if that is free.
    Default,
    At(SocketAddr),
    Off,
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Flag(&'static str),
    Variable(String),
    File(PathBuf, String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag(flag) => write!(f, "--{flag}"),
            Source::Variable(variable) => f.write_str(variable),
            Source::File(path, key) => write!(f, "{}: {key}", path.display()),
        }
    }
}

/// An invalid option.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OptionError {
    #[error(transparent)]
    File(#[from] TomlFileError),
    #[error("{}: unknown setting {key}; the valid settings are {}", path.display(), KEYS.map(|key| key.in_file()).join(", "))]
    Unknown { path: PathBuf, key: String },
    #[error("{at}: expected a string, a number, true or false")]
    Kind { at: Source },
    #[error("{at}: expected a string in quotes")]
    NotString { at: Source },
    #[error("the settings `tls_clients` and `tls_admin` require certificates: set `tls_dir`")]
    NoCertificates,
    #[error("the setting `tls_beacon` requires certificates: set `tls_dir`")]
    NoBeaconCertificates,
    #[error("`alternate_{0}_file` contains a password, but the main {0} is not set: set `{0}_file`")]
    OnlyAlternate(&'static str),
    #[error(
        "the setting `admin_password` must differ from `password`; otherwise, every client could run admin operations"
    )]
    SharedPassword,
    #[error(
        "the settings `placement_cores` and `core_port` cannot be combined, because the peers derive a group's port \
         from `cores`; remove one of them"
    )]
    PlacementWithCorePorts,
    #[error("the new settings have no {0}; to turn authentication off, restart the node")]
    PasswordRemoved(&'static str),
    #[error("{at}: expected {allowed} (the value is not shown, because it may contain a password)")]
    HiddenValue { at: Source, allowed: String },
    #[error("{0} is empty: give it a value, or remove it")]
    Empty(Source),
    #[error(
        "no password is set, so any host that can reach {0} could read and change all data: set `password_file`, or \
         set `allow_unauthenticated` if a firewall protects the node"
    )]
    NoPassword(IpAddr),
    #[error("{0} is not valid UTF-8")]
    NotText(String),
    #[error("{at} = {value:?}: expected {allowed}")]
    Value { at: Source, value: String, allowed: String },
    #[error(
        "node = {0}: this id is not listed in the setting `peers`; that list must include this node and be the same \
         on all nodes"
    )]
    NotAmongPeers(NodeId),
    #[error("the setting `node` is missing: set it to the id that this node has in `peers`")]
    NoNode,
    #[error(
        "{setting}: this value conflicts with the beacon's settings (this node: {own}; all nodes: {all}); make the \
         settings agree, or remove one of them"
    )]
    Contradiction { setting: &'static str, own: NodeId, all: String },
    #[error(
        "address = {address}: the setting `peers` lists this node at {listed}; use the same address in both \
         settings, or remove `address`"
    )]
    Address { address: Ports, listed: Ports },
    #[error(
        "client_port = {0}: the default replication port (client port + 10000) is out of range; specify both ports, \
         as in address = \"host:{0}@PORT\""
    )]
    Port(u16),
    #[error(
        "invalid member id {id}: when nodes discover each other through a beacon, every member id must be a number"
    )]
    Member { id: MemberId },
    #[error(transparent)]
    BeaconFile(#[from] FileError),
}

/// The value of a variable, if it is set.
fn text(variable: impl Fn(&str) -> Option<OsString>, name: &str) -> Result<Option<String>, OptionError> {
    let text = variable(name).map_or(Ok(None), |value| variable_text(name, value));
    text.map_err(|_| OptionError::NotText(name.to_owned()))
}

impl Args for ServeArgs {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new("config").long("config").value_name("FILE").help("Read settings from this TOML file");
        let config = config.value_parser(clap::value_parser!(PathBuf));
        let flags = KEYS.map(|key| {
            let flag = Arg::new(key.flag).long(key.flag).value_name(key.value).help(key.help);
            if key.value == "BOOL" { flag.num_args(0..=1).default_missing_value("true") } else { flag }
        });
        command.arg(config).args(flags).after_help(
            "Each setting can also be given as an environment variable, such as RAFTYARD_DATA_DIR, or as a key in \
             the --config file, such as data_dir. Flags override variables, and variables override the file.",
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ServeArgs, clap::Error> {
        let flags = KEYS.map(|key| matches.get_one::<String>(key.flag).cloned());
        Ok(ServeArgs { config: matches.get_one("config").cloned(), flags: flags.into() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Options {
    /// Combines the options from all sources.
    pub(super) fn read(args: &ServeArgs, variable: impl Fn(&str) -> Option<OsString>) -> Result<Options, OptionError> {
        let mut options = Options::default();
        if let Some(path) = &args.config {
            options.current_file = Some(path.clone());
            for (name, value) in toml_file::load(path)? {
                if let (BEACON, toml::Value::Table(table)) = (name.as_str(), &value) {
                    options.beacon = Some((path.clone(), table.clone()));
                    continue;
                }
                let Some(key) = KEYS.iter().find(|key| key.in_file() == name) else {
                    return Err(OptionError::Unknown { path: path.clone(), key: name });
                };
                let at = Source::File(path.clone(), name);
                // Otherwise, `password = false` or `password.file = "..."` would become the password's text.
                if key.is_about_password() && (value.is_bool() || value.is_table()) {
                    return Err(OptionError::NotString { at });
                }
                if key.is_about_password() && value.is_integer() {
                    options
                        .warnings
                        .push(format!("{at}: a number is read as its plain decimal digits; put it in quotes"));
                }
                let Some(value) = to_setting_text(&value, key.value == "LIST") else {
                    return Err(OptionError::Kind { at });
                };
                options.set(key, &value, at)?;
            }
            options.current_file = None;
        }
        for (key, flag) in KEYS.iter().zip(&args.flags) {
            let name = key.variable();
            let is_overridden = |(other, flag): (&Key, &Option<String>)| flag.is_some() && other.sets_same_as(key);
            match (flag, text(&variable, &name)?) {
                (Some(flag), _) => options.set(key, flag, Source::Flag(key.flag))?,
                (None, _) if KEYS.iter().zip(&args.flags).any(is_overridden) => {}
                (None, Some(value)) => options.set(key, &value, Source::Variable(name))?,
                (None, None) if key.rejects_empty_value() && variable(&name).is_some() => {
                    return Err(OptionError::Empty(Source::Variable(name)));
                }
                (None, None) if key.is_about_password() && variable(&name).is_some() => {
                    options.warnings.push(format!("{name} is empty, so it is ignored"));
                }
                (None, None) => {}
            }
        }
        options.check_security()?;
        if options.placement_cores.is_some() && options.core_port.is_some() {
            return Err(OptionError::PlacementWithCorePorts);
        }

        options.node.entry_bytes_max = options.entry_bytes_max.unwrap_or(options.node.entry_bytes_max);
        options.limits.request_bytes_max = options.limits.request_bytes_max.min(options.node.entry_bytes_max);
        Ok(options)
    }

    /// Applies one setting, and warns if it replaces a password that an earlier setting has set.
    fn set(&mut self, key: &Key, value: &str, at: Source) -> Result<(), OptionError> {
        let (before, earlier_warnings) = (self.credentials.clone(), self.warnings.len());
        self.parse(key, value, at.clone())?;
        if key.rejects_empty_value() && value::bare(value).trim().is_empty() {
            return Err(OptionError::Empty(at));
        }

        self.warnings[earlier_warnings..].iter_mut().for_each(|warning| *warning = format!("{at}: {warning}"));
        let is_kept = |(_, old): (_, &Password)| self.credentials.iter().any(|(_, new)| new == old);
        if !before.iter().all(is_kept) {
            self.warnings.push(format!(
                "{at} overrides another setting that has a different password; remove one of the two settings"
            ));
        }
        Ok(())
    }

    fn parse(&mut self, key: &Key, value: &str, at: Source) -> Result<(), OptionError> {
        let value = if key.handles_quotes() { value.trim() } else { value::bare(value) };
        (key.set)(self, value).map_err(|allowed| {
            if !key.is_about_password() && !password::may_contain_password(value) {
                return OptionError::Value { at, value: value.to_owned(), allowed };
            }
            // The explanation for a list quotes the invalid entry after this phrase.
            let allowed = allowed.split(", but ").next().unwrap_or_default().to_owned();
            OptionError::HiddenValue { at, allowed }
        })
    }

    /// Rejects combinations of security settings that would not have the intended effect.
    fn check_security(&self) -> Result<(), OptionError> {
        if self.tls_dir.is_none() && (self.tls_clients || self.tls_admin) {
            return Err(OptionError::NoCertificates);
        }
        if self.tls_dir.is_none() && self.tls_beacon {
            return Err(OptionError::NoBeaconCertificates);
        }
        let Credentials { client, admin } = &self.credentials;
        for (setting, passwords) in [("password", client), ("admin_password", admin)] {
            if passwords.alternate.is_some() && !passwords.is_set() {
                return Err(OptionError::OnlyAlternate(setting));
            }
        }
        if admin.iter().any(|password| client.contains(password)) {
            return Err(OptionError::SharedPassword);
        }
        Ok(())
    }

    /// The warnings to log when a node that was started with `running` reloads these options.
    pub(super) fn reload_warnings(&self, running: &Options) -> Vec<String> {
        let tls_settings = [
            ("tls_dir", self.tls_dir != running.tls_dir),
            ("tls_peers", self.tls_peers != running.tls_peers),
            ("tls_clients", self.tls_clients != running.tls_clients),
            ("tls_admin", self.tls_admin != running.tls_admin),
            ("tls_beacon", self.tls_beacon != running.tls_beacon),
        ];
        let changed = tls_settings.into_iter().filter(|(_, has_changed)| *has_changed);
        let ignored =
            changed.map(|(name, _)| format!("{name} has changed, but the new value takes effect only after a restart"));
        self.warnings.iter().cloned().chain(ignored).collect()
    }

    /// The certificates for a beacon that has no TLS settings of its own.
    pub(super) fn beacon_tls(&self) -> Option<TlsFiles> {
        self.tls_dir.as_deref().filter(|_| self.tls_beacon).map(super::tls::files)
    }

    /// How the slots of a new data directory are divided.
    pub(super) fn slots_of_new(&self) -> Slots {
        self.slots.unwrap_or(Slots::new(GROUPS))
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            id: None,
            peers: None,
            address: None,
            client_port: None,
            beacon: None,
            current_file: None,
            listen: None,
            join: Vec::new(),
            replicas: None,
            zone: String::new(),
            core_port: None,
            admin: AdminPort::Default,
            credentials: Credentials::default(),
            warnings: Vec::new(),
            allow_unauthenticated: false,
            tls_dir: None,
            tls_peers: Default::default(),
            tls_clients: false,
            tls_admin: false,
            tls_beacon: false,
            log_json: false,
            log_level: None,
            entry_bytes_max: None,
            slots: None,
            maxmemory: Default::default(),
            limits: Limits {
                connections_max: 1000,
                request_bytes_max: REQUEST_BYTES_MAX,
                pipeline_max: 1024,
                in_flight_bytes_max: 256 << 20,
                client_timeout: Duration::from_secs(30),
            },
            node: NodeConfig::default(),
            placement_cores: None,
            busy_poll: Duration::ZERO,
            io_driver: IoDriver::Auto,
            wal_index_bytes_max: None,
            wal_dirs: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn read(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>) -> Result<Options, String> {
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("serve.toml");
        let mut flags: Vec<_> = ["serve"].iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        if let Some(text) = file {
            std::fs::write(&path, text).expect("written");
            flags.extend(["--config".to_owned(), path.display().to_string()]);
        }
        let matches = ServeArgs::augment_args(Command::new("serve")).try_get_matches_from(flags).expect("known flags");
        let args = ServeArgs::from_arg_matches(&matches).expect("all are text");
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).into());
        Options::read(&args, variable).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_override_variables_and_variables_override_the_file() {
        let file = "cores = 2\ngroups = 3\nnode = 2\npin = true\n[peers]\n1 = \"a:1@2\"\n2 = \"b:1\"\n";
        let variables = [("RAFTYARD_CORES", "3"), ("RAFTYARD_GROUPS", "4")];
        let options = read(&["--cores", "4"], &variables, Some(file)).expect("valid");
        assert_eq!((options.node.cores, options.slots_of_new().groups(), options.node.pin), (4, 4, true));
        let Cluster::Listed { own, nodes } = options.cluster(|_| None).expect("listed") else { panic!("a list") };
        let nodes: Vec<_> = nodes.iter().map(|(node, ports)| format!("{node}={ports}")).collect();
        assert_eq!((own, nodes), (NodeId(2), vec!["1=a:1@2".to_owned(), "2=b:1@10001".to_owned()]));
    }

    #[test]
    fn a_password_flag_overrides_both_password_variables() {
        let variables = [("RAFTYARD_PASSWORD_FILE", "missing"), ("RAFTYARD_ADMIN_PASSWORD_FILE", "missing")];
        let options = read(&["--password", "one", "--admin-password", "two"], &variables, None).expect("valid");
        let passwords: Vec<_> = options.credentials.iter().map(|(_, password)| password.reveal()).collect();
        assert_eq!(passwords, ["two", "one"]);
    }

    #[test]
    fn an_empty_value_is_rejected_where_the_default_would_expose_or_hide_the_data() {
        for name in ["password", "password-file", "admin-password", "admin-password-file", "data-dir", "tls-dir"] {
            let variable = format!("RAFTYARD_{}", name.replace('-', "_").to_uppercase());
            for value in ["", " ", "\"\""] {
                let error = read(&[], &[(&variable, value)], None).expect_err(name);
                assert_eq!(error, format!("{variable} is empty: give it a value, or remove it"));
                read(&[&format!("--{name}={value}")], &[], None).expect_err(name);
            }
            read(&[], &[], Some(&format!("{name} = ''"))).expect_err(name);
        }

        let unused = [("RAFTYARD_PASSWORD_FILE", ""), ("RAFTYARD_ALTERNATE_PASSWORD_FILE", ""), ("RAFTYARD_JOIN", "")];
        assert!(read(&["--password", "one"], &unused, None).expect("valid").credentials.client.is_set());
    }

    #[test]
    fn password_mistakes_are_rejected_without_printing_the_password() {
        let alternate = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&alternate, "s3cret").expect("written");
        for (flags, file, words) in [
            (&["--password", ""][..], None, "--password: expected a password that is not empty"),
            (&["--admin-password", " "], None, "--admin-password: expected a password"),
            (&[], Some("password = \"\""), "serve.toml: password: expected a password"),
            (&["--password-file", "s3cret"], None, "--password-file: expected a readable text file"),
            (&["--join", "redis://:s3cret@a:1"], None, "--join: expected a list"),
            (&["--peers", "1=a:1,password=s3cret"], None, "--peers: expected a list"),
            (&[], Some("[peers]\n1 = \"a:1\"\npassword = \"s3cret\""), "password is inside the table [peers]"),
            (&[], Some("[beacon.cluster]\npassword = \"s3cret\""), "password is inside the table [cluster]"),
            (&[], Some("password.file = \"s3cret\""), "password: expected a string in quotes"),
            (&[], Some("admin_password = false"), "admin_password: expected a string in quotes"),
            (&[], Some("password = s3cret"), "at line 1"),
            (&["--password", "s3cret", "--admin-password", "s3cret"], None, "must differ"),
            (&["--alternate-password-file", &alternate.path().to_string_lossy()], None, "password is not set"),
        ] {
            let error = read(flags, &[], file).expect_err(words);
            assert!(error.contains(words) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn an_invalid_setting_is_reported_with_the_allowed_values() {
        for (flags, variables, file, words) in [
            (&["--groups", "0"][..], &[][..], None, "--groups = \"0\": expected a number from 1 to 16384"),
            (&[], &[("RAFTYARD_PIN", "maybe")], None, "RAFTYARD_PIN = \"maybe\": expected true or false"),
            (&[], &[], Some("peers = \"1=a\""), "serve.toml: peers = \"1=a\": expected a list such as"),
            (&[], &[], Some("peer = 1"), "serve.toml: unknown setting peer; the valid settings are node, peers,"),
            (&[], &[], Some("cores = [1]"), "serve.toml: cores: expected a string"),
            (&[], &[], Some("cores = "), "serve.toml: at line 1"),
            (&["--peers", "1=a:1,1=b:1"], &[], None, "1 is listed twice"),
            (&["--durability", "some"], &[], None, "sync or none"),
        ] {
            let error = read(flags, variables, file).expect_err(words);
            assert!(error.contains(words) && !error.contains('\n'), "{error}");
        }
        let stranger = read(&["--node", "3", "--peers", "1=a:1"], &[], None).expect("each is valid").cluster(|_| None);
        assert!(stranger.expect_err("not listed").to_string().contains("node = 3"));
    }
}
