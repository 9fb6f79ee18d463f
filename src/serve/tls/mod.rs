//! The certificates of a node, as files in one directory. They are named as in a Kubernetes secret.

pub(crate) mod certs;

use raftyard::{CertificateError, NodeId, NodeTls, TlsMode};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

/// The authorities that are trusted.
const AUTHORITY_FILE: &str = "ca.crt";
/// The node's certificate, followed by intermediate ones.
const CERTIFICATE_FILE: &str = "tls.crt";
const KEY_FILE: &str = "tls.key";

/// Why certificates can't be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("can't read {path:?}: {error}; `raftyard certs` makes such files")]
    Read { path: PathBuf, error: pem::Error },
    #[error("{path:?} can't be used for TLS: {error}")]
    Invalid { path: PathBuf, error: rustls::Error },
    #[error("tls_dir = {directory:?}: {error}")]
    Unusable { directory: PathBuf, error: CertificateError },
    #[error(
        "tls_dir = {directory:?}: the certificate is not for this node; make one: raftyard certs --cluster {cluster} --nodes {node}"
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
}

impl Tls {
    pub(crate) fn load(directory: &Path) -> Result<Tls, TlsError> {
        let peers = with_files(directory, NodeTls::new)?;
        let configs = Arc::new(RwLock::new(Configs::read(directory)?));
        Ok(Tls { directory: directory.to_owned(), peers, configs })
    }

    /// For the connections between cores. From now on a reload takes only a certificate for this node, also after an error.
    pub(crate) fn for_node(&self, cluster: u64, node: NodeId, mode: TlsMode) -> Result<NodeTls, TlsError> {
        let other_node = |_| TlsError::OtherNode { directory: self.directory.clone(), cluster, node };
        self.peers.bind(cluster, node).map_err(other_node)?;
        Ok(self.peers.clone().with_mode(mode))
    }

    /// Reads the files again, for new connections. After an error the old certificates stay in use.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let configs = Configs::read(&self.directory)?;
        with_files(&self.directory, |authorities, certificate, key| self.peers.replace(authorities, certificate, key))?;
        *self.configs.write().unwrap_or_else(PoisonError::into_inner) = configs;
        Ok(())
    }

    /// For the client and admin ports, whose users need no certificate. Ask again for each connection.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.configs.read().unwrap_or_else(PoisonError::into_inner).server)
    }

    /// For connections to those ports of other nodes. Ask again for each connection.
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.configs.read().unwrap_or_else(PoisonError::into_inner).client)
    }
}

impl Configs {
    fn read(directory: &Path) -> Result<Configs, TlsError> {
        let client = client_config(&directory.join(AUTHORITY_FILE))?;
        let chain = read_certificates(&directory.join(CERTIFICATE_FILE))?;
        let path = directory.join(KEY_FILE);
        let key = PrivateKeyDer::from_pem_file(&path).map_err(|error| {
            // The parser's other errors quote the key.
            let error = if matches!(error, pem::Error::Io(_)) { error } else { pem::Error::NoItemsFound };
            TlsError::Read { path: path.clone(), error }
        })?;
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| TlsError::Invalid { path, error })?;
        Ok(Configs { server: Arc::new(server), client })
    }
}

/// Passes on the authorities, the certificate and the key in a directory.
fn with_files<T>(
    directory: &Path,
    take: impl FnOnce(&[u8], &[u8], &[u8]) -> Result<T, CertificateError>,
) -> Result<T, TlsError> {
    let [authorities, certificate, key] = [AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| {
        let path = directory.join(name);
        std::fs::read(&path).map_err(|error| TlsError::Read { path, error: pem::Error::Io(error) })
    });
    take(&authorities?, &certificate?, &key?)
        .map_err(|error| TlsError::Unusable { directory: directory.to_owned(), error })
}

/// Reads the setting `tls_peers`. The error says what is allowed.
pub(crate) fn mode(text: &str) -> Result<TlsMode, String> {
    match text {
        "allow" => Ok(TlsMode::Allow),
        "prefer" => Ok(TlsMode::Prefer),
        "require" => Ok(TlsMode::Require),
        _ => Err("allow, prefer or require".to_owned()),
    }
}

/// For a client that has only the authority's certificate. `path` is that file, or a directory with it.
pub(crate) fn client_config(path: &Path) -> Result<Arc<ClientConfig>, TlsError> {
    let path = if path.is_dir() { path.join(AUTHORITY_FILE) } else { path.to_owned() };
    let invalid = |error| TlsError::Invalid { path: path.clone(), error };
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(&path)? {
        roots.add(certificate).map_err(invalid)?;
    }
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).map_err(invalid)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// The name that the certificate of a host must have. An IPv6 address may be in brackets.
pub(crate) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "neither a host name nor an IP address"))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .and_then(|found: Vec<_>| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) })
        .map_err(|error| TlsError::Read { path: path.to_owned(), error })
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, which docs/security.md says")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
