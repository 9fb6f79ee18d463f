//! A node's certificates. A certificate authenticates the node whose [name](NodeTls::name) it contains.

use crate::core::port::CoreId;
use crate::driver::FIRST_CORE;
use crate::sync::lock;
use raftyard_raft::NodeId;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CipherSuite, ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, io};
use xxhash_rust::xxh3::xxh3_128;

/// A client offers this ALPN protocol with the number of the core that it dials, because its `Hello` is encrypted.
const CORE_PROTOCOL: &str = "raftyard/core/";

/// Whether a node uses and requires TLS on connections with its peers.
///
/// Two nodes can connect if their modes are the same, or are adjacent in the order `Allow`, `Prefer`, `Require`. A node
/// in `Allow` mode can also connect to a node that has no certificates. To enable TLS in a running cluster, move all
/// nodes to `Allow`, then to `Prefer`, and then to `Require`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Outgoing connections use plain text. Incoming connections may use plain text or TLS.
    Allow,
    /// Outgoing connections use TLS. Incoming connections may use plain text or TLS.
    Prefer,
    /// All connections must use TLS. This is the only mode that keeps out unauthenticated clients.
    #[default]
    Require,
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The certificates for mutual TLS 1.3 between nodes. Both ends of a connection prove their cluster id and node id.
///
/// All clones of this value share the same certificates. Keep a clone if you want to [`replace`](NodeTls::replace) them
/// while the node runs.
#[derive(Clone)]
pub struct NodeTls {
    mode: TlsMode,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    configs: Configs,
    owner: Option<(u64, NodeId)>,
}

impl NodeTls {
    /// Loads the trusted CA certificates, this node's certificate chain and its private key, all in PEM format.
    ///
    /// The chain starts with the node's certificate, followed by any intermediate certificates. The node's certificate
    /// must be valid for both server and client authentication. Every pair of nodes must trust at least one common CA.
    ///
    /// # Errors
    /// Returns an error of the kind [`InvalidData`](io::ErrorKind::InvalidData), whose message names the unusable
    /// input.
    pub fn new(authorities: &[u8], certificate: &[u8], key: &[u8]) -> io::Result<NodeTls> {
        let shared = Shared { configs: Configs::new(authorities, certificate, key)?, owner: None };
        Ok(NodeTls { mode: TlsMode::Require, shared: Arc::new(Mutex::new(shared)) })
    }

    /// Returns the DNS name that a node's certificate must contain, such as `node-3.cluster-1.raftyard`. If `node` is
    /// `None`, returns the wildcard name for all nodes of the cluster. The name is never resolved through DNS.
    #[must_use]
    pub fn name(cluster: u64, node: Option<NodeId>) -> String {
        format!("{}.cluster-{cluster}.raftyard", node.map_or("*".into(), |node| format!("node-{node}")))
    }

    /// Sets the TLS mode. The default is [`TlsMode::Require`].
    #[must_use]
    pub fn with_mode(self, mode: TlsMode) -> NodeTls {
        NodeTls { mode, ..self }
    }

    /// Returns the TLS mode.
    #[must_use]
    pub const fn mode(&self) -> TlsMode {
        self.mode
    }

    /// Binds the certificates to a cluster and a node. The current certificate and every later replacement must be
    /// valid for that node. Raftyard calls this method for you when it opens a node.
    ///
    /// # Errors
    /// Returns an error if the current certificate is not valid for that node.
    pub fn bind(&self, cluster: u64, node: NodeId) -> io::Result<()> {
        let mut shared = self.locked();
        shared.owner = Some((cluster, node));
        shared.configs.check_owner(cluster, node)
    }

    /// Replaces the certificates for new connections. Established connections stay open.
    ///
    /// # Errors
    /// Returns the same errors as [`new`](NodeTls::new), and also fails if the certificate is for another node. After
    /// an error, the old certificates remain in use.
    pub fn replace(&self, authorities: &[u8], certificate: &[u8], key: &[u8]) -> io::Result<()> {
        let configs = Configs::new(authorities, certificate, key)?;
        let mut shared = self.locked();
        if let Some((cluster, node)) = shared.owner {
            configs.check_owner(cluster, node)?;
        }
        shared.configs = configs;
        Ok(())
    }

    pub(super) fn dial(&self, cluster: u64, node: NodeId, core: CoreId) -> Result<Connection, rustls::Error> {
        let config = Arc::clone(&self.locked().configs.client);

        let mut protocols = config.alpn_protocols.clone();
        protocols.push(format!("{CORE_PROTOCOL}{}", core.0).into());
        ClientConnection::new_with_alpn(config, server_name(cluster, node), protocols).map(Connection::Client)
    }

    pub(super) fn accept(&self) -> Result<Connection, rustls::Error> {
        let config = Arc::clone(&self.locked().configs.server);
        ServerConnection::new(config).map(Connection::Server)
    }

    fn locked(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTls").field("mode", &self.mode).finish_non_exhaustive()
    }
}

/// Returns the core that a TLS client's hello names, or `None` if that hello is incomplete.
pub(in crate::driver) fn dialled_core(mut bytes: &[u8]) -> Option<CoreId> {
    let mut acceptor = Acceptor::default();
    while acceptor.read_tls(&mut bytes).is_ok_and(|length| length > 0) {}

    let Ok(accepted) = acceptor.accept() else { return Some(FIRST_CORE) };
    let accepted = accepted?;

    let parse = |protocol| str::from_utf8(protocol).ok()?.strip_prefix(CORE_PROTOCOL)?.parse().ok();
    let core = accepted.client_hello().alpn().and_then(|mut protocols| protocols.find_map(parse));
    Some(core.map_or(FIRST_CORE, CoreId))
}

/// Whether a certificate contains a node's name. This does not check who signed it.
pub(super) fn is_for(certificate: &CertificateDer<'_>, cluster: u64, node: NodeId) -> bool {
    webpki::EndEntityCert::try_from(certificate)
        .is_ok_and(|parsed| parsed.verify_is_valid_for_subject_name(&server_name(cluster, node)).is_ok())
}

fn server_name(cluster: u64, node: NodeId) -> ServerName<'static> {
    ServerName::try_from(NodeTls::name(cluster, Some(node))).expect("short labels of letters, digits and dashes")
}

struct Configs {
    certificate: CertificateDer<'static>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Configs {
    fn new(authorities: &[u8], certificate: &[u8], key: &[u8]) -> io::Result<Configs> {
        let provider = provider();
        let roots = read_roots(authorities).map_err(invalid_authority)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(invalid_authority)?;
        let chain = read_certificates(certificate).map_err(invalid_certificate)?;
        let certificate = chain[0].clone();
        let (now, algorithms) = (UnixTime::now(), provider.signature_verification_algorithms.all);
        let verified = verifier
            .verify_client_cert(&certificate, &chain[1..], now)
            .and_then(|_| ParsedCertificate::try_from(&certificate))
            .and_then(|parsed| {
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &chain[1..], now, algorithms)
            });
        verified.map_err(invalid_certificate)?;
        let key =
            read_key(chain, key, &provider).map_err(|error| invalid(format!("the key can't be used: {error}")))?;
        let tokens = roots.roots.iter().map(|root| xxh3_128(&root.subject_public_key_info));
        let tokens: Vec<Vec<u8>> = tokens.map(|token| format!("raftyard/{token:032x}").into()).collect();

        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&key))));
        client.alpn_protocols.clone_from(&tokens);
        // SNI would send the node's name in plain text.
        client.enable_sni = false;
        // A resumed connection could outlive the certificate that authenticated it.
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("ring has TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(OnlyForPeers { key, tokens }));
        server.send_tls13_tickets = 0;
        Ok(Configs { certificate, client: Arc::new(client), server: Arc::new(server) })
    }

    fn check_owner(&self, cluster: u64, node: NodeId) -> io::Result<()> {
        if is_for(&self.certificate, cluster, node) {
            Ok(())
        } else {
            let name = NodeTls::name(cluster, Some(node));
            Err(invalid(format!("the certificate does not contain this node's name, {name}")))
        }
    }
}

/// A TLS server signs the handshake and sends its certificate before it sees the client's certificate. This resolver
/// lets the server do so only if the client offers the hash of a trusted CA's key as an ALPN protocol. That keeps out
/// scanners, but it is not authentication.
#[derive(Debug)]
struct OnlyForPeers {
    key: Arc<CertifiedKey>,
    tokens: Vec<Vec<u8>>,
}

impl ResolvesServerCert for OnlyForPeers {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        hello.alpn()?.any(|offered| self.tokens.iter().any(|token| token == offered)).then(|| Arc::clone(&self.key))
    }
}

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

fn invalid_authority(error: impl fmt::Display) -> io::Error {
    invalid(format!("the certificate authority's certificate can't be used: {error}"))
}

fn invalid_certificate(error: impl fmt::Display) -> io::Error {
    invalid(format!("peers would reject the certificate: {error}"))
}

fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, which docs/security.md says")]
    let mut provider = ring::default_provider();
    // Prefer the fastest cipher suite.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// Parses PEM certificates, and fails if there are none.
fn read_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() { Err("no PEM certificate was found".into()) } else { Ok(found) }
}

fn read_roots(pem: &[u8]) -> Result<Arc<RootCertStore>, Cause> {
    let mut roots = RootCertStore::empty();
    read_certificates(pem)?.into_iter().try_for_each(|certificate| roots.add(certificate))?;
    Ok(Arc::new(roots))
}

fn read_key(
    chain: Vec<CertificateDer<'static>>,
    pem: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, Cause> {
    // The parser's error may quote a line of the key.
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| "no PEM private key was found")?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, provider)?))
}
