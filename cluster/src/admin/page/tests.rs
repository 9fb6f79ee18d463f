use super::labels::{Labels, quoted};
use super::{Page, Query};
use crate::admin::privacy::{Access, hide_stored_data};
use crate::admin::report;
use crate::catalog::{CATALOG, NodeState, Usage};
use crate::config::{NODES_MAX, ZONE_BYTES_MAX};
use crate::controller::ClusterEvent;
use crate::quarantine::{QuarantineReason, QuarantinedReplica};
use crate::range::map::RangeMap;
use crate::scheduler::{OperationReason, OperationState};
use crate::status::fixtures::{Inputs, add_operations, find_problems};
use crate::status::{ClusterStatus, ProblemKind};
use crate::vitals::NodeCondition;
use raftyard_node::NodeId;
use raftyard_node::service::Ticket;
use std::collections::BTreeSet;

const MARKUP: &str = r#""><xss a='&lt;"#;

fn render(status: &ClusterStatus, query: &str) -> String {
    Page { status, query: &Query::parse(query), access: Access::Granted, listen: None }.to_string()
}

fn search_for(typed: &str) -> String {
    typed.bytes().fold("key=".to_owned(), |query, byte| query + &format!("%{byte:02X}"))
}

/// Returns the query of the first link that has `text` before its address.
fn link(page: &str, text: &str) -> String {
    let (_, rest) = page.split_once(&format!("{text} href=\"?")).unwrap();
    rest.split('#').next().unwrap().replace("&amp;", "&")
}

/// Returns the cells of the table below the picture.
fn table(page: &str) -> Vec<Vec<&str>> {
    let (_, section) = page.split_once("id=\"keys\"").unwrap();
    let rows = section.split("<tr><td>").skip(1);
    rows.map(|row| row.lines().next().unwrap().split("<td>").collect()).collect()
}

fn first_keys(page: &str) -> Vec<&str> {
    table(page).into_iter().map(|cells| cells[1].split("&#34;").nth(1).unwrap()).collect()
}

fn quarantine(inputs: &mut Inputs, position: usize, replicas: usize, error: &str) {
    let entry = inputs.view.entries.values().nth(position).unwrap();

    for &node in entry.wanted.iter().rev().take(replicas) {
        let replica = QuarantinedReplica { node, reason: QuarantineReason::Corrupt, error: error.to_owned() };
        inputs.survey.quarantined.insert((entry.descriptor.group, node), replica);
    }
}

/// Fills every list, and puts `text` wherever a user, a store or another node can.
fn status_with_text(mut inputs: Inputs, text: &str) -> ClusterStatus {
    for (id, node) in inputs.head.nodes.iter_mut() {
        node.spec.zone = format!("{id}{text}").chars().take(ZONE_BYTES_MAX).collect();
        inputs.view.notes.problems.insert(*id, text.to_owned());
    }
    for position in 0..inputs.view.entries.len().min(100) {
        quarantine(&mut inputs, position, 3, text);
    }

    let mut status = inputs.status();
    for node in &mut status.nodes {
        node.name = Some(text.to_owned());
        node.release = Some(text.to_owned());
    }
    for state in OperationState::ALL {
        add_operations(&mut status, state, 100);
    }

    let text = text.chars().take(200).collect();
    status.events = vec![ClusterEvent { time: status.time, is_warning: true, text }; 80];
    status
}

#[test]
fn the_largest_cluster_fits_into_a_megabyte_and_its_keys_are_found() {
    // No character takes more space than a quote.
    let quotes = "\"".repeat(5000);
    let key = |index: usize| format!("{}{index:06}", &quotes[..40]);
    let status = status_with_text(Inputs::new(NODES_MAX as u16, (1..100_000).map(key)), &quotes);

    for position in [0, 54_321, 99_999] {
        let page = render(&status, &search_for(&format!("{}{quotes}.", key(position))));

        assert!(page.len() < 1_000_000, "the page has {} bytes", page.len());
        assert!(
            page.contains(&format!(
                "is in <strong>partition {}</strong>",
                status.partitions[position].descriptor.group
            ))
        );
    }
}

#[test]
fn keys_names_and_errors_stay_text() {
    let status = status_with_text(Inputs::new(3, [MARKUP.to_owned(), format!("{MARKUP}2")]), MARKUP);
    let page = render(&status, &search_for(MARKUP));

    let escaped = page.matches("&#34;&gt;&lt;xss").count();
    let linked = page.matches("%22%3E%3Cxss").count();
    assert!(escaped > 100 && escaped + linked == page.matches("xss").count(), "{page}");
    assert!(!page.contains("'&lt;"), "{page}");
}

#[test]
fn a_key_in_the_error_of_a_store_does_not_look_like_a_command() {
    let mut status = Inputs::new(3, ["m"]).status();
    status.nodes[0].condition = NodeCondition::Failing;
    status.nodes[0].problem = Some("its storage fails: cannot write `remove 2`".to_owned());
    find_problems(&mut status);

    let page = render(&status, "");
    assert!(page.contains("cannot write `remove 2`"), "{page}");
}

#[test]
fn a_caller_without_the_token_sees_no_error_of_a_quarantined_replica() {
    let mut inputs = Inputs::new(3, ["secret"]);
    quarantine(&mut inputs, 1, 3, "the block with the key secret is corrupt");
    let mut status = inputs.status();
    hide_stored_data(&mut status);

    let page = Page { status: &status, query: &Query::default(), access: Access::NeedsToken, listen: None }.to_string();
    for shown in [page, report::status(&status), status.to_json()] {
        assert!(shown.contains("has no sound copy") && !shown.contains("secret"), "{shown}");
    }
}

#[test]
fn a_key_is_accepted_as_typed_and_as_shown() {
    let all_bytes: Vec<u8> = (0..=255).collect();
    let cases: [(String, &[u8]); 7] = [
        (search_for(&format!("\"{}\"", all_bytes.escape_ascii())), &all_bytes),
        (search_for(r"\x00\xFF"), b"\x00\xff"),
        (search_for(r"C:\users\x4\"), br"C:\users\x4\"),
        (search_for("größe"), "größe".as_bytes()),
        (search_for("\""), b"\""),
        ("other&key=+a%2B%FF=%".to_owned(), b" a+\xff=%"),
        ("key=".to_owned(), b""),
    ];

    for (query, key) in cases {
        assert_eq!(Query::parse(&query).key.unwrap(), key, "{query}");
    }
}

#[test]
fn one_failed_partition_among_many_is_visible_and_its_column_leads_to_it() {
    let mut inputs = Inputs::new(3, (1..1600).map(|index| format!("{index:04}")));
    quarantine(&mut inputs, 777, 3, "");
    let status = inputs.status();

    let column = link(&render(&status, ""), "class=\"critical\"");
    let zoomed = render(&status, &column);
    assert_eq!(table(&zoomed).len(), 10);
    assert_eq!(first_keys(&render(&status, &link(&zoomed, "class=\"critical\""))), ["0777"]);

    for query in ["start=9&end=3", "start=-&end=x", "sort=none", "mark=18446744073709551615"] {
        assert_eq!(render(&status, query), render(&status, ""), "{query}");
    }
}

#[test]
fn a_zoom_keeps_its_keys_and_its_marker_when_other_partitions_split_and_merge() {
    let status = Inputs::new(3, ["b", "c", "d", "e", "f"]).status();
    let without = |position: usize| {
        let mut changed = status.clone();
        changed.partitions.remove(position);
        changed
    };

    for key in ["d1".to_owned(), "d".repeat(1000)] {
        let zoom = link(&render(&without(1), &search_for(&key)), " found\"");
        let after_split = render(&status, &zoom);
        assert_eq!(first_keys(&after_split), ["d"]);
        assert!(after_split.contains(" found\"") && !after_split.contains("no longer exists"));

        let after_merge = render(&without(3), &zoom);
        assert_eq!(first_keys(&after_merge), ["c"]);
        assert!(after_merge.contains("no longer exists"));
    }
}

#[test]
fn the_largest_of_many_loaded_partitions_can_be_found() {
    let mut status = Inputs::new(3, (1..100).map(|index| format!("{index:02}"))).status();
    status.partitions.iter_mut().for_each(|partition| partition.current_load = 9);
    status.partitions[70].current_load = 0;
    status.partitions[70].usage = Some(Usage { bytes: 1 << 40, load: 0 });

    assert!(render(&status, "").contains("href=\"?sort=size#keys\""));
    assert_eq!(first_keys(&render(&status, "sort=size"))[0], "70");
    assert!(!first_keys(&render(&status, "sort=load")).contains(&"70"));
}

#[test]
fn keys_are_readable_and_different_keys_look_different() {
    let middle = "/".repeat(100);
    let mut keys = vec!["größe/東京".to_owned()];
    for [first, second] in [['a', '1'], ['a', 'ä'], ['a', 'ö'], ['b', '1'], ['b', 'ä']] {
        keys.push(format!("tenant{middle}{first}{middle}{second}{middle}"));
    }

    let status = Inputs::new(3, keys).status();
    let labels = Labels::new(&status.partitions);
    let shown: BTreeSet<&str> = status.partitions.iter().filter_map(|partition| labels.get(partition)).collect();
    assert_eq!(shown.len(), status.partitions.len(), "{shown:?}");
    assert!(shown.contains("\"größe/東京\"") && shown.iter().all(|label| label.len() < 60), "{shown:?}");

    assert_eq!(quoted("a\u{202e}\u{a0}\"".as_bytes()), r#""a\xe2\x80\xae\xc2\xa0\"""#);
    assert_eq!(quoted(b"\xc3\xa4\xff"), r#""\xc3\xa4\xff""#);
}

#[test]
fn a_size_that_is_not_measured_yet_is_not_zero() {
    let mut inputs = Inputs::new(3, ["m"]);
    let mut entries: Vec<_> = inputs.view.entries.values().cloned().collect();

    for (position, expected) in [(0, "≥ 64.0 MiB"), (1, "Unknown")] {
        entries[position].usage = None;
        inputs.view.entries = RangeMap::restore(entries.clone());

        let status = inputs.status();
        for shown in [render(&status, ""), report::status(&status)] {
            assert!(shown.contains(expected) && !shown.contains("0 B"), "{shown}");
        }
    }
}

#[test]
fn a_stuck_drain_names_its_node_and_the_zone_that_blocks_it() {
    let mut status = Inputs::new(3, ["m"]).status();
    for (node, zone) in status.nodes.iter_mut().zip(["east", "west", "north"]) {
        zone.clone_into(&mut node.spec.zone);
    }
    status.nodes[2].state = NodeState::Drained;

    add_operations(&mut status, OperationState::NoTarget, 1);
    add_operations(&mut status, OperationState::Running, 1);
    status.operations.iter_mut().for_each(|operation| operation.reason = OperationReason::Drain);
    status.operations[0].group = CATALOG;
    find_problems(&mut status);

    let page = render(&status, "");
    let texts = ["drain node 3&#34; of the catalog", "usable node of the zone &#34;north", "drain node 3, to node 1"];
    assert!(texts.iter().all(|text| page.contains(text)), "{page}");
}

#[test]
fn a_problem_of_any_kind_is_shown_with_its_advice_and_colours_its_node() {
    let mut inputs = Inputs::new(3, ["m"]);
    inputs.view.alive.pop();
    let mut problem = inputs.status().problems.remove(0);
    problem.node = Some(NodeId(2));
    problem.advice = "Run `this`.".to_owned();

    for &kind in ProblemKind::ALL {
        let mut status = Inputs::new(3, ["m"]).status();
        problem.kind = kind;
        status.problems.push(problem.clone());

        let page = render(&status, "");
        assert!(page.contains("Run <kbd>this</kbd>.") && page.contains(problem.runbook), "{kind:?}");
        assert!(page.contains("id=\"node-2\" class=\"card warning") && !page.contains("<h1 class=\"good"), "{kind:?}");
    }
}

#[test]
fn a_node_without_an_id_offers_a_create_that_gives_it_one() {
    let mut inputs = Inputs::new(3, ["m"]);
    inputs.view.alive.pop();

    let mut status = inputs.status();
    status.node = Ticket::new(0).node();
    status.nodes.clear();
    status.problems[0].kind = ProblemKind::NotMember;
    status.problems[0].text = "Run `create`.".to_owned();

    let page = render(&status, "");
    assert!(page.contains(" create 1 HOST:PORT</pre>") && !page.contains(&status.node.to_string()), "{page}");
}

#[test]
fn a_card_shows_the_health_and_the_driver_of_its_node() {
    let mut inputs = Inputs::new(3, ["m"]);
    inputs.view.alive.pop();
    quarantine(&mut inputs, 0, 3, "");
    let page = render(&inputs.status(), "");

    let card = |id: u64| page.lines().find(|line| line.contains(&format!("id=\"node-{id}\""))).unwrap();
    assert!(card(1).contains("card good") && card(1).contains("epoll"), "{}", card(1));
    assert!(card(2).contains("1 quarantined"), "{}", card(2));
    assert!(card(3).contains("card critical") && card(3).contains("silent"), "{}", card(3));
}

#[test]
#[ignore = "scripts/pages/cluster_page.sh runs it, and opens the page in a browser"]
fn write_the_page_of_a_large_cluster() {
    let mut inputs = Inputs::new(12, (1..100_000).map(|index| format!("user/{index:06}")));
    for (id, node) in inputs.head.nodes.iter_mut() {
        node.spec.zone = format!("rack-{}", id.0 % 3);
    }
    quarantine(&mut inputs, 31_000, 1, "block checksum mismatch in <data>/000412.sst");
    quarantine(&mut inputs, 77_000, 3, "block checksum mismatch in <data>/000977.sst");

    let mut status = inputs.status();
    add_operations(&mut status, OperationState::Running, 3);
    add_operations(&mut status, OperationState::Queued, 90);
    std::fs::write(std::env::var("PAGE_FILE").unwrap(), render(&status, "key=user/054321/name")).unwrap();
}
