//! The generated code for the beacon's messages is committed, so that a build needs no protobuf compiler. This test regenerates
//! the code and compares it. After changing a .proto file, run
//! `RAFTYARD_GENERATE=1 cargo test -p raftyard-beacon --test integration generated_code`.

use std::path::Path;

#[test]
fn committed_code_matches_the_proto_files() {
    let beacon = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let fresh = tempfile::tempdir().expect("a temporary directory");
    for (proto, client, file) in [
        // Our client selects the service name at run time, which a generated client cannot do.
        ("raft.proto", false, "raft.rs"),
        ("operator.proto", true, "raftyard.beacon.rs"),
        ("state.proto", false, "raftyard.beacon.state.rs"),
    ] {
        let descriptors = protox::compile([proto], [beacon.join("wire")]).expect("the proto file is valid");
        tonic_prost_build::configure()
            .build_client(client)
            .build_transport(false)
            .bytes(".")
            .btree_map(".")
            .out_dir(fresh.path())
            .compile_fds(descriptors)
            .expect("code is generated");
        let generated = std::fs::read_to_string(fresh.path().join(file)).expect("the generated file");
        let committed = beacon.join("generated").join(file);
        if std::env::var_os("RAFTYARD_GENERATE").is_some() {
            std::fs::write(&committed, &generated).expect("the committed file can be written");
        }
        let committed = std::fs::read_to_string(committed).unwrap_or_default();
        assert!(committed == generated, "{file} is out of date: see the top of this test");
    }
}
