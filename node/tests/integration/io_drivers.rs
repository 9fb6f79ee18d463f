//! The setting and the status of the I/O driver. Set `RAFTYARD_IO_DRIVER` to run all other tests on a given driver.

use crate::support::counter::{Counter, count_on};
use raftyard::GroupId;
use raftyard::settings::IoDriver;
use raftyard_testkit::TIMEOUT;
use raftyard_testkit::cluster::{Cluster, group_config};

fn single_node(driver: IoDriver) -> Cluster {
    Cluster::new(1, |_| |_| Counter::default())
        .with_default_timeouts()
        .with_config(|config| config.proposal_timeout = TIMEOUT)
        .with_options(|options| options.io_driver = driver)
        .started()
}

#[test]
fn a_node_keeps_its_data_when_its_driver_changes() {
    let mut cluster = single_node(IoDriver::Auto);
    cluster.create_group(&group_config(GroupId(1), &[1], &[]));

    let automatic = cluster.node(1).io_driver().expect("the node has a disk");
    assert_ne!(automatic, IoDriver::Auto);

    for (count, driver) in (1..).zip([IoDriver::EpollBuffered, IoDriver::Epoll, automatic, IoDriver::EpollBuffered]) {
        cluster.stop(1);
        cluster.options_mut(1).io_driver = driver;
        cluster.start(1);

        let group = cluster.group(1, GroupId(1));
        group.wait_for_leader(TIMEOUT).unwrap();
        group.propose("add").wait().unwrap();

        assert_eq!(count_on(cluster.node(1)), count);
        assert_eq!(cluster.node(1).io_driver(), Some(driver));
    }
}

#[test]
#[cfg(feature = "metrics")]
fn the_status_page_and_the_metrics_name_the_driver() {
    let cluster = single_node(IoDriver::Epoll);
    let node = cluster.node(1).detached();
    let health = node.health().wait().unwrap();

    for (path, expected) in [("", "I/O driver: epoll<"), ("metrics", "raftyard_io_driver{driver=\"epoll\"} 1\n")] {
        let document = raftyard::metrics::respond(node.id(), &health, path).unwrap();
        assert!(document.body.contains(expected), "{}", document.body);
    }
}

#[test]
#[cfg(feature = "executor")]
fn a_task_without_io_uring_fails_with_the_remedy_and_the_core_keeps_serving() {
    let cluster = single_node(IoDriver::Epoll);

    let error = cluster.node(1).spawn_on(raftyard::cores::CoreId(0), || async {}).wait().unwrap_err().to_string();
    assert!(error.contains("--security-opt seccomp=") && error.contains("seccomp.json"), "{error}");

    cluster.create_group(&group_config(GroupId(1), &[1], &[]));
    assert_eq!(cluster.leader(GroupId(1)), 1);
}
