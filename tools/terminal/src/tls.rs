//! Reads certificate files, and configures the TLS clients of all commands.

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file with the trusted authorities, in a directory of certificates.
pub const AUTHORITY_FILE: &str = "ca.crt";

/// Why a file with certificates or a key cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FileError {
    #[error("cannot read {path:?}: {error}; use `raftyard certs` to create the TLS files")]
    Read { path: PathBuf, error: pem::Error },
    #[error("{path:?} cannot be used for TLS: {error}")]
    Invalid { path: PathBuf, error: rustls::Error },
}

/// A file in the PEM format.
pub struct Pem {
    /// Where the file was read.
    pub path: PathBuf,
    /// The file's contents.
    pub bytes: Vec<u8>,
}

/// For a client that has only the authority's certificate. `path` is that file, or a directory with it.
pub fn client_config(path: &Path) -> Result<Arc<ClientConfig>, FileError> {
    client_config_for(&Pem::read(if path.is_dir() { path.join(AUTHORITY_FILE) } else { path.to_owned() })?)
}

/// For a client that trusts the certificates in a file that has been read.
pub fn client_config_for(authorities: &Pem) -> Result<Arc<ClientConfig>, FileError> {
    let invalid = |error| FileError::Invalid { path: authorities.path.clone(), error };
    let mut roots = RootCertStore::empty();
    for certificate in authorities.certificates()? {
        roots.add(certificate).map_err(invalid)?;
    }
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).map_err(invalid)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// The name that the certificate of a host must have. An IPv6 address may be in brackets.
pub fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "neither a host name nor an IP address"))
}

impl Pem {
    /// Reads a file.
    pub fn read(path: PathBuf) -> Result<Pem, FileError> {
        match crate::text_file::read_bytes(&path) {
            Ok(bytes) => Ok(Pem { path, bytes }),
            Err(error) => Err(FileError::Read { path, error: pem::Error::Io(error) }),
        }
    }

    /// Returns the certificates in the file, of which there is at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        CertificateDer::pem_slice_iter(&self.bytes)
            .collect::<Result<Vec<_>, _>>()
            .and_then(|found| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) })
            .map_err(|error| FileError::Read { path: self.path.clone(), error })
    }

    /// Returns the private key in the file.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        // Discard the parser's error, because it quotes the key.
        PrivateKeyDer::from_pem_slice(&self.bytes)
            .map_err(|_| FileError::Read { path: self.path.clone(), error: pem::Error::NoItemsFound })
    }
}

/// The cryptography of all TLS connections.
#[allow(deprecated, reason = "ring has no post-quantum key exchange, which docs/security.md says")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
