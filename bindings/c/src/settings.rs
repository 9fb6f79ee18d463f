//! Assigns settings by their names in `docs/configuration.md`. The library has the tables of the names, and this module
//! adds only the options that differ in C.

use crate::error::{Error, Result};
use crate::options::Options;
use raftyard_cluster::admin::Admin;
use raftyard_cluster::{ClusterConfig, NodeSpec, SharedSettings};
use raftyard_node::notation::Unit;
use raftyard_node::settings::table::{Parsed, Setting, assign, choice, invalid_value, normalize};
use raftyard_node::settings::{GroupOptions, TlsMode};
use raftyard_node::{NodeBuilder, settings_table};

const OWN_SETTINGS: &[Setting<Options>] = settings_table!(Options { peers: NodeSpec::parse_list, tls_mode: tls_mode });

pub(crate) fn set_option(options: &mut Options, name: &str, text: &str) -> Result<()> {
    // The error of this option must not show the value.
    if normalize(name) == "admin_token" {
        options.admin =
            Admin::with_token(text).map_err(|error| Error::option(format!("admin_token is invalid: {error}")))?;
        return Ok(());
    }

    set("an option of a node or a cluster", name, text, |name| {
        if name == "apply_threads" {
            check_thread_count(text)?;
        }

        let field = if name == "join" { "join_hosts" } else { name };
        if assign(ClusterConfig::SETTINGS, &mut options.cluster, field, text)? {
            options.cluster_option = Some(name.to_owned());
            return Ok(true);
        }
        Ok(assign(NodeBuilder::SETTINGS, &mut options.builder, name, text)?
            || assign(OWN_SETTINGS, options, name, text)?)
    })
}

pub(crate) fn set_group_option(options: &mut GroupOptions, name: &str, text: &str) -> Result<()> {
    set("an option of a group", name, text, |name| assign(NodeBuilder::GROUP_SETTINGS, options, name, text))
}

pub(crate) fn set_shared_option(settings: &mut SharedSettings, name: &str, text: &str) -> Result<()> {
    set("a shared setting of a cluster", name, text, |name| assign(SharedSettings::SETTINGS, settings, name, text))
}

/// Calls `assign` with the normalized name, and reports an unknown name or an invalid value.
fn set(kind: &str, name: &str, text: &str, assign: impl FnOnce(&str) -> Parsed<bool>) -> Result<()> {
    match assign(&normalize(name)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::option(format!("{name:?} is not {kind}; docs/configuration.md lists the names"))),
        Err(allowed) => Err(Error::option(invalid_value(&normalize(name), text, &allowed))),
    }
}

fn check_thread_count(text: &str) -> Parsed<usize> {
    Unit::Count.parse_in(text, &(1..=4096)).map_err(|allowed| allowed + "; callbacks cannot run on a core")
}

fn tls_mode(text: &str) -> Parsed<Option<TlsMode>> {
    choice([("require", TlsMode::Require), ("prefer", TlsMode::Prefer), ("allow", TlsMode::Allow)])(text).map(Some)
}
