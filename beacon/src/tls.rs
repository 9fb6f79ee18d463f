//! Mutual TLS: each side presents a certificate that the cluster's CA signed.

use super::config::TlsFiles;
use super::member::Address;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tonic::transport::{Certificate, ClientTlsConfig, Error, Identity, Server, ServerTlsConfig};

/// A PEM file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("TLS: {}: {error}", path.display())]
pub struct TlsError {
    /// The path of the file.
    pub path: PathBuf,
    /// The reason why the file cannot be used.
    pub error: io::Error,
}

/// The contents of the TLS files.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Tls {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Vec<u8>,
}

/// Omits the fields, so that the private key never appears in logs.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    pub(super) fn read(files: &TlsFiles) -> Result<Tls, TlsError> {
        let certificate = read(&files.certificate, "CERTIFICATE")?;
        let key = read(&files.key, "PRIVATE KEY")?;
        Ok(Tls { certificate, key, authority: read(&files.authority, "CERTIFICATE")? })
    }

    /// Checks that the TLS library accepts the certificate, key and CA certificate together.
    pub(super) fn check(&self) -> Result<(), Error> {
        Server::builder().tls_config(self.server()).map(drop)
    }

    pub(super) fn server(&self) -> ServerTlsConfig {
        ServerTlsConfig::new().identity(self.identity()).client_ca_root(Certificate::from_pem(&self.authority))
    }

    fn identity(&self) -> Identity {
        Identity::from_pem(&self.certificate, &self.key)
    }

    /// Returns the client settings for `address`. The server's certificate must be valid for that host.
    pub(super) fn client(&self, address: &Address) -> ClientTlsConfig {
        ClientTlsConfig::new()
            .identity(self.identity())
            .ca_certificate(Certificate::from_pem(&self.authority))
            .domain_name(address.host().trim_matches(['[', ']']))
    }
}

/// Reads a PEM file, and checks that it contains a `label` block. Checking here lets the error name the file.
fn read(path: &Path, label: &str) -> Result<Vec<u8>, TlsError> {
    let failed = |error| TlsError { path: path.to_owned(), error };
    let bytes = fs::read(path).map_err(failed)?;
    let end = format!("{label}-----");
    if !String::from_utf8_lossy(&bytes).lines().any(|line| line.starts_with("-----BEGIN ") && line.ends_with(&end)) {
        return Err(failed(io::Error::other(format!("expected a PEM file that contains a {}", label.to_lowercase()))));
    }
    Ok(bytes)
}
