//! Features stay off until the operator finalises an upgrade.

use super::RECORD;
use crate::serve::harness::Cluster;
use raftyard_testkit::wait_until;
use serde_json::{Value, json};

impl Cluster {
    /// Starts a single node whose record was written by the release of a feature level.
    fn upgraded_from(level: u32) -> Cluster {
        let mut cluster = Cluster::with_size(1);
        cluster.flags[0].push("--groups=1".to_owned());
        cluster.start_node(0);
        cluster.wait_until_serving();
        cluster.kill(0);
        let mut record = cluster.record();
        record["format"] = 1.into();
        record["topology"].as_object_mut().expect("a topology").remove("feature_level");
        record["topology"]["nodes"]["1"]["level"] = level.into();
        // The epochs in the log must not replace this one.
        record["topology"]["epoch"] = 100.into();
        cluster.start_with_record(&record);
        // The node records its new level in the next epoch.
        cluster.wait_for_saved_epoch(101);
        cluster
    }

    /// Restarts the node in the first epoch of a resharding to two groups, as if that resharding had passed its checks.
    fn restart_with_accepted_resharding(&mut self) {
        self.kill(0);
        let mut record = self.record();

        let topology = &mut record["topology"];
        topology["epoch"] = 200.into();
        topology["initial"] = json!([]);
        topology["creating"] = json!([[1], [1]]);
        topology["placement"] = json!([[1], [1], [1], [1]]);
        topology["resharded"] = json!({
            "current": { "groups": 1, "generation": 0 },
            "next": { "groups": 2, "generation": 1 },
            "generation_max": 1,
            "topology_group": (1_u64 << 32) + 2,
        });

        self.start_with_record(&record);
    }

    fn start_with_record(&mut self, record: &Value) {
        let json = record.to_string();
        let text = format!("{json}\n{}\n", crc32c::crc32c(json.as_bytes()));
        std::fs::write(self.dir().join(RECORD), text).expect("written");

        self.start_node(0);
        self.wait_until_serving();
    }
}

#[test]
fn a_large_slot_stays_available_and_moves_when_the_upgrade_is_finalised() {
    let mut cluster = Cluster::upgraded_from(5);
    let mut client = cluster.connect(0);
    (0..9).for_each(|key| assert_eq!(client.request(&format!("SETRANGE {{k}}{key} 3999999 x")), ":4000000"));
    for first in (0..9000).step_by(1000) {
        let fields: String = (first..first + 1000).map(|field| format!(" {field} v")).collect();
        assert_eq!(client.request(&format!("HSET k{fields}")), ":1000");
    }
    let fields = client.request("HKEYS k");
    assert!(fields.starts_with("*9000 $1 0 $1 1 "));
    let slot: u64 = client.request("CLUSTER KEYSLOT k")[1..].parse().expect("a slot");
    let names_cause =
        |text: String| text.contains(&format!("slot {slot} holds")) && text.contains("cannot move until you run");
    for flag in ["--dry-run", "--force"] {
        assert!(names_cause(cluster.cluster_command(0, &format!("reshard --groups 2 --ignore disk_slow {flag}"), 1)));
    }

    // The slot grows after the check, and before any slot moves.
    assert_eq!(client.request("DEL {k}8"), ":1");
    cluster.cluster_command(0, "reshard --groups 2 --ignore disk_slow --dry-run", 0);
    assert_eq!(client.request("SETRANGE {k}8 3999999 x"), ":4000000");
    cluster.restart_with_accepted_resharding();

    assert!(cluster.wait_for_moved_slots(0, slot));
    cluster.wait_for_saved_epoch(201);
    assert_eq!(cluster.record()["format"], 2);

    let mut client = cluster.connect(0);
    assert_eq!(client.request("SET {k}late v"), "+OK");
    assert!(cluster.cluster_command(0, "status", 3).contains(&format!("{slot} of 16384")));
    assert!(names_cause(cluster.cluster_command(0, "status --ignore resharding", 3)));
    cluster.cluster_command(0, "status --ignore resharding,resharding_stalled,disk_slow", 0);

    cluster.cluster_command(0, "finalise", 0);
    cluster.cluster_command(0, "reshard --groups 2", 0);
    assert_eq!(client.request_all(&["DBSIZE", "STRLEN {k}8", "HKEYS k"]), [":11", ":4000000", &fields]);
}

#[test]
fn a_resharding_of_small_slots_does_not_finalise_the_upgrade() {
    let cluster = Cluster::upgraded_from(5);
    cluster.start_resharding(2);

    wait_until("two groups", || cluster.record()["topology"]["resharded"]["current"]["groups"] == 2);
    assert_eq!(cluster.record()["format"], 2);
}

#[test]
fn no_request_enables_a_feature_before_the_upgrade_is_finalised() {
    let cluster = Cluster::upgraded_from(3);
    let mut client = cluster.connect(0);
    let assembled = r#"EVAL "return redis.call('co' .. 'py', 'k', '{k}2')" 1 k"#;
    assert_eq!(client.request(r#"EVAL "return redis.call('set', 'k', ARGV[1])" 1 k copy"#), "+OK");
    assert!(client.request(r#"EVAL "return redis.call('copy', 'k', '{k}2')" 1 k"#).contains("Unknown Redis command"));
    assert!(client.request("COPY k {k}2").contains("raftyard cluster finalise"));
    assert!(cluster.cluster_command(0, "reshard --groups 2", 1).contains("raftyard cluster finalise"));
    for command in ["finalise --dry-run", "status"] {
        assert!(cluster.cluster_command(0, command, 0).contains("feature level 3 of 6: a downgrade is possible"));
    }
    assert!(cluster.cluster_command(0, "finalise --dry-run", 0).contains("would raise the feature level from 3 to 6"));
    assert_eq!(cluster.record()["format"], 1);

    for command in ["finalise", "finalize", "status"] {
        assert!(cluster.cluster_command(0, command, 0).contains("a downgrade is not possible"));
    }
    assert_eq!(client.request(assembled), ":1");
    wait_until("earlier releases reject the record", || cluster.record()["format"] == 3);
}
