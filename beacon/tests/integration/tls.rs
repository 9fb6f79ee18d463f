//! Mutual TLS: members with valid certificates can communicate, and all other callers are rejected.

use raftyard::beacon::{Beacon, BeaconConfig, Client, TlsFiles};
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::{free_address, wait_until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::path::{Path, PathBuf};

/// Generates a certificate authority and a certificate for 127.0.0.1 that it signed.
fn certificates(dir: &Path, name: &str) -> TlsFiles {
    let mut authority = CertificateParams::new(Vec::new()).expect("no names");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().expect("a key")).expect("signed");
    let key = KeyPair::generate().expect("a key");
    let member = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a name");
    let member = member.signed_by(&key, &authority).expect("signed");
    let write = |what: &str, pem: String| -> PathBuf {
        let path = dir.join(format!("{name}-{what}.pem"));
        std::fs::write(&path, pem).expect("written");
        path
    };
    TlsFiles {
        certificate: write("certificate", member.pem()),
        key: write("key", key.serialize_pem()),
        authority: write("authority", authority.pem()),
    }
}

#[test]
fn only_callers_with_a_trusted_certificate_are_accepted() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = certificates(dir.path(), "ours");
    let cluster = BeaconCluster::start_with(3, |config| config.tls = Some(files.clone()));
    let leader = cluster.leader();
    cluster.beacon(leader).publish("secret: 1\n").wait().expect("published");
    let status =
        |files: Option<&TlsFiles>| Client::new(&cluster.address(leader), files).expect("the client is valid").status();
    assert_eq!(status(Some(&files)).expect("a response").role, "leader");
    // On an overloaded host, a call can time out before the member rejects it.
    wait_until("the error mentions TLS", || {
        status(None).expect_err("plain text is not understood").to_string().contains("if the member uses TLS")
    });
    status(Some(&certificates(dir.path(), "theirs"))).expect_err("another CA is not trusted");
    let stolen = TlsFiles { authority: files.authority.clone(), ..certificates(dir.path(), "forged") };
    status(Some(&stolen)).expect_err("a certificate from another CA is not trusted");
}

#[test]
fn mismatched_key_is_rejected_inside_an_async_runtime() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = certificates(dir.path(), "ours");
    let mixed = TlsFiles { key: certificates(dir.path(), "theirs").key, ..files.clone() };
    let mut config =
        BeaconConfig::new("1".parse().expect("an id"), free_address().to_string().parse().expect("an address"));
    config.data_dir = dir.path().join("state");
    config.tls = Some(mixed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let rejected = Beacon::start(config.clone()).expect_err("another key").to_string();
        assert!(rejected.starts_with("TLS: "), "{rejected}");
        config.tls = Some(files);
        let beacon = Beacon::start(config).expect("startup succeeds");
        let first = beacon.subscribe().next().await.expect("the single member becomes the leader");
        let second = beacon.publish("x: 1\n").await.expect("published");
        assert!(first.stamp < second);
        beacon.shutdown().expect("the shutdown is clean");
    });
}

#[test]
fn error_names_an_invalid_key_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = certificates(dir.path(), "ours");
    std::fs::write(&files.key, "no key").expect("written");
    let error = Client::new("127.0.0.1:1", Some(&files)).expect_err("no key").to_string();
    assert!(error.contains("ours-key.pem") && error.contains("private key"), "{error}");
}
