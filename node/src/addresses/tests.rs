use super::*;
use crate::NodeId;
use crate::cores::CoreId;
use crate::settings::Resolver;
use std::sync::{Mutex, mpsc};

const IP: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7000);

fn parse(text: &str) -> HostPort {
    text.parse().expect(text)
}

#[test]
fn parsing_accepts_names_and_rejects_mistyped_addresses() {
    assert_eq!(parse(" DB_1.test.:7000\n").to_string(), "db_1.test.:7000");
    assert!(parse("[::1]:7000").socket_addr().is_some());

    for invalid in ["", "db", ":7000", "db:", "db:70000", "::1:7000", "10.0.0.256:7000", "a b:7000", "tcp://db:7000"] {
        invalid.parse::<HostPort>().expect_err(invalid);
    }
}

#[test]
fn a_bare_port_uses_ipv6_if_the_host_has_it() {
    let address = listen_address(":7501").expect("the address is valid");

    assert!(address.ip().is_unspecified() && address.port() == 7501);
    assert_eq!(address.is_ipv6(), UdpSocket::bind("[::]:0").is_ok());
}

#[test]
fn a_lookup_that_hangs_delays_neither_its_caller_nor_another_name() {
    let (_release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let source = move |name: &HostPort| {
        if *name == parse("slow.test:7000") {
            let _ = released.lock().expect("the lock is not poisoned").recv();
        }
        Ok(vec![IP])
    };
    let cache = NameCache::new(Box::new(source), true);

    assert!(cache.refresh(&parse("slow.test:7000")).is_empty());
    raftyard_testkit::wait_until("the other name", || cache.refresh(&parse("fast.test:7000")) == [IP]);
}

#[test]
fn a_peer_is_known_before_its_name_resolves_and_keeps_its_address_when_the_name_vanishes() {
    let results = Mutex::new([None, Some(IP)].into_iter());
    let names = NameCache::simulated(move |_| {
        let next = results.lock().expect("the lock is not poisoned").next().flatten();
        Ok(vec![next.ok_or(io::ErrorKind::NotFound)?])
    });
    let book = AddressBook::with_cache([(NodeId(2), parse("db.test:7000"))].into(), names);

    assert!(book.address(NodeId(2), CoreId(0)).is_some());
    assert!(book.address(NodeId(3), CoreId(0)).is_none());

    let dial = || book.addresses(NodeId(2), CoreId(1)).first().map(SocketAddr::port);
    assert_eq!([dial(), dial(), dial()], [None, Some(7001), Some(7001)]);
}
