//! What clients see.

use crate::serve::harness::{Cluster, SingleNode, exchange};
use raftyard_testkit::wait_until;
use redis::Commands;
use redis::cluster::ClusterConnection;
use std::net::TcpStream;

#[test]
fn a_cluster_client_finds_every_key() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.start_all();

    let mut client = cluster.client();
    for number in 0..200 {
        let () = client.set(format!("key-{number}"), number).expect("written");
    }
    for number in 0..200 {
        assert_eq!(client.get::<_, Option<i64>>(format!("key-{number}")), Ok(Some(number)));
    }
    assert_eq!(client.get("nothing"), Ok(None::<String>));
    let () = client.mset(&[("{a}1", "x"), ("{a}2", "y")]).expect("one slot");
    assert_eq!(
        client.mget(&["{a}2", "{a}3", "{a}1"]),
        Ok((Some("y".to_owned()), None::<String>, Some("x".to_owned())))
    );
    assert_eq!(client.incr("n", 5), Ok(5));
    assert_eq!(client.decr("n", 7), Ok(-2));
    assert_eq!(client.append("{a}1", "yz"), Ok(3));
    assert_eq!(client.strlen("{a}1"), Ok(3));
    assert_eq!(client.exists("{a}1"), Ok(true));
    assert_eq!(client.del(&["{a}1", "{a}2", "{a}3"]), Ok(2));
    let refused = client.incr::<_, _, i64>("key-7x", "y").expect_err("y is not a number").to_string();
    assert!(refused.contains("not an integer"), "{refused}");
}

#[test]
fn keys_expire_after_their_ttl() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.start_all();

    let mut client = cluster.client();
    let lock = |client: &mut ClusterConnection, owner: &str| {
        redis::cmd("SET").arg("lock").arg(owner).arg("NX").arg("PX").arg(1_000_000).query::<Option<String>>(client)
    };
    let () = client.set_ex("long", "v", 1000).expect("written");
    assert_eq!(lock(&mut client, "a"), Ok(Some("OK".to_owned())));
    assert_eq!(lock(&mut client, "b"), Ok(None));
    assert_eq!(client.pexpire("lock", 50), Ok(true));
    wait_until("the lock has expired", || client.get("lock") == Ok(None::<String>));
    assert_eq!(lock(&mut client, "b"), Ok(Some("OK".to_owned())));
    assert!((1..=1000).contains(&client.ttl::<_, i64>("long").expect("read")));
    assert_eq!(client.persist("long"), Ok(true));
    assert_eq!(client.ttl("long"), Ok(-1));
}

#[test]
fn every_node_serves_up_to_date_reads_after_readonly() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.start_all();

    let mut client = cluster.client();
    for number in 0..20 {
        let () = client.set("k", number).expect("written");
        for address in &cluster.addresses {
            let read = || TcpStream::connect(address).map(|socket| exchange(socket, b"READONLY\r\nGET k\r\n"));
            let mut response = read().expect("the process is running");
            // The leader may change on a busy host.
            while response.contains("-TRYAGAIN") || response.contains("-CLUSTERDOWN") || response.contains("-MOVED") {
                response = read().expect("the process is running");
            }
            assert_eq!(response, format!("+OK\r\n${}\r\n{number}\r\n", number.to_string().len()));
        }
    }
}

#[test]
fn replies_come_in_order_and_a_client_sees_its_own_writes() {
    let node = SingleNode::start_with_flags(&[]);
    // Send more requests in one write than may be in flight at a time.
    let (mut sent, mut expected) = (String::new(), String::new());
    for number in 0..3000 {
        sent += &format!("SET k {number}\r\nGET k\r\nPING\r\nINCR k\r\n");
        expected += &format!("+OK\r\n${}\r\n{number}\r\n+PONG\r\n:{}\r\n", number.to_string().len(), number + 1);
    }
    let response = node.request(&sent);
    assert!(response == expected, "{} bytes instead of {}: {response:.200}", response.len(), expected.len());
}

#[test]
fn malformed_input_gets_an_error_and_does_not_affect_other_clients() {
    let mut cluster = Cluster::with_stable_leaders();
    cluster.start_all();

    let connect = || TcpStream::connect(cluster.addresses[0]).expect("the process is running");
    let deep = "*1\r\n".repeat(100_000);
    let long = "x".repeat(200_000);
    for (bytes, response) in [
        (&b"*1\r\n$-5\r\n"[..], "-ERR Protocol error: invalid bulk length\r\n"),
        (b"*x\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        (b"*2\r\n$3\r\nGET\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"),
        (deep.as_bytes(), "-ERR Protocol error: expected '$', got '*'\r\n"),
        (long.as_bytes(), "-ERR Protocol error: too big inline request\r\n"),
        (
            b"*2\r\n$3\r\nGET\r\n$99999999\r\n",
            "-ERR Protocol error: a request can have at most 100000 bytes (request_bytes_max)\r\n",
        ),
        (b"PING\r\n*1\r\n$9\r\nPI", "+PONG\r\n"),
        (b"\x16\x03\x01\x02\0\x01\0", ""),
    ] {
        assert_eq!(exchange(connect(), bytes), response);
    }
    assert_eq!(exchange(connect(), b"PING\r\n"), "+PONG\r\n");
    wait_until("all other connections are closed", || {
        exchange(connect(), b"INFO\r\n").contains("connected_clients:1\r\n")
    });
    assert!(!cluster.log(0).contains("panicked"));
}
