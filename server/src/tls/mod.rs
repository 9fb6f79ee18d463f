//! The certificates of a node, as files in one directory. They are named as in a Kubernetes secret.

pub(crate) mod certs;
pub(super) mod expiry;

use expiry::Expiry;
use raftyard_beacon::TlsFiles;
use raftyard_node::NodeId;
use raftyard_node::settings::{NodeTls, TlsMode};
use raftyard_terminal::tls::{AUTHORITY_FILE, FileError, Pem, client_config_for, provider};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

/// The node's certificate, followed by intermediate ones.
const CERTIFICATE_FILE: &str = "tls.crt";
const KEY_FILE: &str = "tls.key";

/// Why certificates can't be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("tls_dir = {directory:?}: {error}")]
    Unusable { directory: PathBuf, error: io::Error },
    #[error(
        "tls_dir = {directory:?}: the certificate is not for this node; create one with: raftyard certs --cluster \
         {cluster} --nodes {node}"
    )]
    OtherNode { directory: PathBuf, cluster: u64, node: NodeId },
}

/// A node's certificates. Clones share them, also after a reload.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    directory: PathBuf,
    peers: NodeTls,
    configs: Arc<RwLock<Configs>>,
}

#[derive(Debug)]
struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    expiry: Expiry,
}

impl Tls {
    pub(crate) fn load(directory: &Path) -> Result<Tls, TlsError> {
        let (configs, peers) = read(directory, NodeTls::new)?;
        Ok(Tls { directory: directory.to_owned(), peers, configs: Arc::new(RwLock::new(configs)) })
    }

    /// Returns the TLS settings for replication. After this call, even if it fails, a reload accepts only a certificate
    /// for this node.
    pub(crate) fn for_node(&self, cluster: u64, node: NodeId, mode: TlsMode) -> Result<NodeTls, TlsError> {
        let other_node = |_| TlsError::OtherNode { directory: self.directory.clone(), cluster, node };
        self.peers.bind(cluster, node).map_err(other_node)?;
        Ok(self.peers.clone().with_mode(mode))
    }

    /// Reads the files again, for new connections. After an error the old certificates stay in use.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let (configs, ()) =
            read(&self.directory, |authorities, certificate, key| self.peers.replace(authorities, certificate, key))?;
        *self.configs.write().unwrap_or_else(PoisonError::into_inner) = configs;
        Ok(())
    }

    /// The expiry dates of the certificates in use, which may differ from the files until the next reload.
    pub(super) fn expiry(&self) -> Expiry {
        self.configs.read().unwrap_or_else(PoisonError::into_inner).expiry
    }

    /// For the client and admin ports, whose users need no certificate. Call this for each connection, so that reloads
    /// take effect.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.configs.read().unwrap_or_else(PoisonError::into_inner).server)
    }

    /// For connections to the client and admin ports of other nodes. Call this for each connection, so that reloads
    /// take effect.
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.configs.read().unwrap_or_else(PoisonError::into_inner).client)
    }
}

/// Reads each file once, so that all ports get the same certificates even while the files are being replaced.
/// `for_peers` receives the CAs, the certificate and the key, and is the last step that can fail.
fn read<T>(
    directory: &Path,
    for_peers: impl FnOnce(&[u8], &[u8], &[u8]) -> io::Result<T>,
) -> Result<(Configs, T), TlsError> {
    let file = |name| Pem::read(directory.join(name));
    let (authorities, certificate, key) = (file(AUTHORITY_FILE)?, file(CERTIFICATE_FILE)?, file(KEY_FILE)?);
    let (client, chain, secret) = (client_config_for(&authorities)?, certificate.certificates()?, key.key()?);
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|error| FileError::Invalid { path: key.path, error })?;
    let peers = for_peers(&authorities.bytes, &certificate.bytes, &key.bytes)
        .map_err(|error| TlsError::Unusable { directory: directory.to_owned(), error })?;
    let expiry = Expiry::parse(&certificate.bytes, &authorities.bytes);
    Ok((Configs { server: Arc::new(server), client, expiry }, peers))
}

/// The files in a certificate directory, as the beacon's settings name them.
pub(crate) fn files(directory: &Path) -> TlsFiles {
    let [certificate, key, authority] = [CERTIFICATE_FILE, KEY_FILE, AUTHORITY_FILE].map(|name| directory.join(name));
    TlsFiles { certificate, key, authority }
}

/// Reads the setting `tls_peers`. The error lists the allowed values.
pub(crate) fn mode(text: &str) -> Result<TlsMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "allow" => Ok(TlsMode::Allow),
        "prefer" => Ok(TlsMode::Prefer),
        "require" => Ok(TlsMode::Require),
        _ => Err("allow, prefer or require".to_owned()),
    }
}
