use super::{Page, Query};
use crate::admin::privacy::{Access, hide_stored_data};
use crate::admin::report;
use crate::config::{NODES_MAX, ZONE_BYTES_MAX};
use crate::controller::ClusterEvent;
use crate::quarantine::{QuarantineReason, QuarantinedReplica};
use crate::scheduler::OperationState;
use crate::status::ClusterStatus;
use crate::status::fixtures::{Inputs, add_operations};

const MARKUP: &str = r#""><xss a='&lt;"#;

fn render(status: &ClusterStatus, query: &str) -> String {
    Page { status, query: &Query::parse(query), access: Access::Granted }.to_string()
}

fn search_for(typed: &str) -> String {
    typed.bytes().fold("key=".to_owned(), |query, byte| query + &format!("%{byte:02X}"))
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
    assert!(escaped > 100 && escaped == page.matches("xss").count(), "{page}");
    assert!(!page.contains("'&lt;"), "{page}");
}

#[test]
fn a_caller_without_the_token_sees_no_error_of_a_quarantined_replica() {
    let mut inputs = Inputs::new(3, ["secret"]);
    quarantine(&mut inputs, 1, 3, "the block with the key secret is corrupt");
    let mut status = inputs.status();
    hide_stored_data(&mut status);

    let page = Page { status: &status, query: &Query::default(), access: Access::NeedsToken }.to_string();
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

    assert!(render(&status, "").contains(r#"<a class="critical" href="?from=770&amp;to=780#keys""#));
    assert!(render(&status, "from=770&to=780").contains(r#"<a class="critical" href="?from=777&amp;to=778#keys""#));
    for query in ["from=1600", "from=9&to=3", "from=-1&to=x", "to=18446744073709551615"] {
        assert_eq!(render(&status, query), render(&status, ""), "{query}");
    }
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
