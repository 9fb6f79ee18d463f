//! `raftyard certs`: a certificate authority, and certificates that it signs. It never overwrites a file.

use super::{CERTIFICATE_FILE, KEY_FILE};
use raftyard_node::NodeId;
use raftyard_node::files::create_dir_durably;
use raftyard_node::settings::NodeTls;
use raftyard_terminal::stdout;
use raftyard_terminal::tls::{AUTHORITY_FILE, server_name};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const AUTHORITY_KEY_FILE: &str = "ca.key";
const AUTHORITY_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Every certificate is valid for these, so that tools and probes can reach a node from the same host.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The arguments of `raftyard certs`.
#[derive(Debug, clap::Args)]
pub struct CertsArgs {
    /// The output directory. If it already contains a CA, that CA signs the new certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// The ids of the nodes that get a certificate. Each certificate is written to DIR/node-ID
    #[arg(long, visible_alias = "node", value_name = "ID,..", value_delimiter = ',', default_value = "1,2,3")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    nodes: Vec<u64>,
    /// Create a single certificate that is valid for every node of the cluster, in DIR/any-node
    #[arg(long, conflicts_with = "nodes")]
    any_node: bool,
    /// The cluster's id
    #[arg(long, visible_alias = "cluster-id", value_name = "ID", default_value_t = 1)]
    cluster: u64,
    /// Host names and IP addresses that clients use to reach these nodes. Loopback is always included
    #[arg(long, visible_alias = "host", value_name = "HOST,..", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
    /// Validity period of the node certificates, in days
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
    days: u32,
}

/// Why no certificates were made.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CertsError {
    #[error("{path:?}: {error}")]
    File { path: PathBuf, error: io::Error },
    #[error(
        "{0:?} already exists: to renew the certificate, move that path elsewhere first; to create certificates for \
         other nodes, list them with --nodes"
    )]
    Exists(PathBuf),
    #[error(
        "the CA in {0:?} was not created by `raftyard certs`, or its key does not match its certificate: \
         choose another --dir"
    )]
    Foreign(PathBuf),
    #[error("cannot create a certificate: {0}")]
    Make(#[from] rcgen::Error),
    #[error(transparent)]
    Unusable(io::Error),
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
}

pub(crate) fn run(args: &CertsArgs) -> Result<(), CertsError> {
    let nodes: BTreeSet<Option<u64>> =
        if args.any_node { [None].into() } else { args.nodes.iter().copied().map(Some).collect() };
    let directory = |node: Option<u64>| args.dir.join(node.map_or("any-node".into(), |node| format!("node-{node}")));
    if let Some(taken) = nodes.iter().copied().map(directory).find(|directory| directory.exists()) {
        return Err(CertsError::Exists(taken));
    }
    let authority = Authority::open(&args.dir)?;
    for node in nodes {
        let (name, directory) = (NodeTls::name(args.cluster, node.map(NodeId)), directory(node));
        let (certificate, key) = authority.sign(&name, &args.hosts, args.days)?;
        create(&directory, AUTHORITY_FILE, &authority.certificate)?;
        create(&directory, CERTIFICATE_FILE, &certificate)?;
        create(&directory, KEY_FILE, &key)?;
        let line = format!("{name} is valid for {} days; use it with --tls-dir {directory:?}\n", args.days);
        stdout::print(&line).map_err(CertsError::Output)?;
    }
    Ok(())
}

/// A certificate for all nodes of a cluster in this process, from an authority that is not kept.
pub fn ephemeral(cluster: u64) -> Result<NodeTls, CertsError> {
    Authority::new()?.for_all_nodes(cluster)
}

fn host(text: &str) -> io::Result<String> {
    server_name(text.strip_prefix("*.").unwrap_or(text))?;
    Ok(text.trim_matches(['[', ']']).to_owned())
}

struct Authority {
    /// In PEM.
    certificate: String,
    key: KeyPair,
}

impl Authority {
    fn new() -> Result<Authority, rcgen::Error> {
        let key = KeyPair::generate()?;
        Ok(Authority { certificate: Authority::params()?.self_signed(&key)?.pem(), key })
    }

    /// Reads the authority in a directory, or makes one there.
    fn open(directory: &Path) -> Result<Authority, CertsError> {
        if !directory.join(AUTHORITY_FILE).exists() {
            let authority = Authority::new()?;
            create(directory, AUTHORITY_KEY_FILE, &authority.key.serialize_pem())?;
            create(directory, AUTHORITY_FILE, &authority.certificate)?;
            return Ok(authority);
        }
        let read =
            |path: PathBuf| raftyard_terminal::text_file::read(&path).map_err(|error| CertsError::File { path, error });
        let foreign = || CertsError::Foreign(directory.to_owned());
        let key = KeyPair::from_pem(&read(directory.join(AUTHORITY_KEY_FILE))?).map_err(|_| foreign())?;
        let authority = Authority { certificate: read(directory.join(AUTHORITY_FILE))?, key };
        // Sign a test certificate to check that the key matches the CA certificate.
        authority.for_all_nodes(0).map_err(|_| foreign())?;
        Ok(authority)
    }

    fn for_all_nodes(&self, cluster: u64) -> Result<NodeTls, CertsError> {
        let (certificate, key) = self.sign(&NodeTls::name(cluster, None), &[], AUTHORITY_DAYS)?;
        NodeTls::new(self.certificate.as_bytes(), certificate.as_bytes(), key.as_bytes()).map_err(CertsError::Unusable)
    }

    fn params() -> Result<CertificateParams, rcgen::Error> {
        let mut params = params("Raftyard CA", Vec::new(), AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params)
    }

    /// A new certificate and its key, in PEM.
    fn sign(&self, name: &str, hosts: &[String], days: u32) -> Result<(String, String), rcgen::Error> {
        let names = [name].into_iter().chain(LOOPBACK).map(str::to_owned).chain(hosts.iter().cloned());
        let mut params = params(name, names.collect(), days)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::new(Authority::params()?, &self.key))?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}

fn params(subject: &str, names: Vec<String>, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    let now = SystemTime::now();
    // The clock of another host may be behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

/// Writes a new file. Only its owner can read a key.
fn create(directory: &Path, name: &str, text: &str) -> Result<(), CertsError> {
    let path = directory.join(name);
    let mode = if [KEY_FILE, AUTHORITY_KEY_FILE].contains(&name) { 0o600 } else { 0o644 };
    create_dir_durably(directory)
        .and_then(|()| File::options().write(true).create_new(true).mode(mode).open(&path))
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| CertsError::File { path, error })
}
