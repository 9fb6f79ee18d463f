//! Which hosts may publish without TLS.

use raftyard::beacon::{Beacon, Client, ClientError, ReplaceError};
use raftyard_testkit::beacons::BeaconCluster;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
use tonic::service::InterceptorLayer;
use tonic::transport::Server;
use tonic::transport::server::TcpConnectInfo;

const MEMBER_HOST: &str = "192.0.2.1";
const OTHER_HOST: &str = "192.0.2.2";

/// Starts a single member that advertises an address on [`MEMBER_HOST`]. Nothing connects to that address.
fn start_member(allow_unauthenticated: bool) -> BeaconCluster {
    let cluster = BeaconCluster::start_with(1, |config| {
        config.address = format!("{MEMBER_HOST}:1").parse().expect("an address");
        config.members = [(config.id.clone(), config.address.clone())].into();
        config.allow_unauthenticated = allow_unauthenticated;
    });
    cluster.leader();
    cluster
}

/// Returns a client whose calls travel over loopback, but reach the member with `host` as their source.
fn client_from(beacon: &Beacon, host: &str) -> Client {
    let source = SocketAddr::new(host.parse().expect("an IP address"), 1);
    let set_source = move |mut request: tonic::Request<()>| {
        request.extensions_mut().insert(TcpConnectInfo { local_addr: None, remote_addr: Some(source) });
        Ok(request)
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let address = listener.local_addr().expect("an address");
    let server = Server::builder().layer(InterceptorLayer::new(set_source));
    let served = server.serve_with_incoming(beacon.services().all, TcpListenerStream::new(listener));
    std::thread::spawn(move || runtime.block_on(served));

    Client::new(&address.to_string(), None).expect("a valid address")
}

fn is_refused(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. } if message.contains("only from loopback"))
}

#[test]
fn only_loopback_may_publish_unless_the_operator_opts_out() {
    let cluster = start_member(false);
    let beacon = cluster.beacon(0);
    let mut own_port = Client::new(&beacon.listen_address().expect("a port").to_string(), None).expect("valid");
    own_port.publish("color: green\n").expect("published");
    let stamp = client_from(beacon, "::ffff:127.0.0.1").publish("color: red\n").expect("published");

    for host in [MEMBER_HOST, OTHER_HOST] {
        let mut client = client_from(beacon, host);
        assert!(client.publish("color: blue\n").is_err_and(|error| is_refused(&error)));
        assert!(
            matches!(client.replace(stamp, "color: blue\n"), Err(ReplaceError::Publish(error)) if is_refused(&error))
        );
        assert_eq!(client.status().expect("any host may read").stamp, stamp);
    }

    let open = start_member(true);
    client_from(open.beacon(0), OTHER_HOST).publish("color: blue\n").expect("published");
}

#[test]
fn only_the_host_of_a_member_may_announce_an_address_and_it_may_change_nothing_else() {
    let cluster = start_member(false);
    let beacon = cluster.beacon(0);
    let stamp = beacon.publish("color: red\n").wait().expect("published");
    let announce = |host, rest| client_from(beacon, host).replace(stamp, format!("raftyard-2: \"a:1\"\n{rest}"));

    for (host, rest) in [(OTHER_HOST, "color: red\n"), (MEMBER_HOST, "color: blue\n")] {
        assert!(matches!(announce(host, rest), Err(ReplaceError::Publish(error)) if is_refused(&error)), "{host}");
    }
    announce(MEMBER_HOST, "color: red\n").expect("published");
}
