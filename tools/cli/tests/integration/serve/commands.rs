//! Commands and their replies.

mod expiry;
mod nodes;
mod replies;

use nodes::start_nodes;
use raftyard_testkit::wait_until;
use std::collections::BTreeSet;

#[test]
fn commands_after_a_rejected_setup_command_are_not_executed() {
    let nodes = start_nodes(1, 1);
    let mut client = nodes.leader().1;
    let large = format!("set k {}", "x".repeat(9000));
    for (requests, last) in [
        (vec!["multi now", "set k 1", "exec"], "-EXECABORT"),
        (vec!["multi", "discard now", "set k 1", "exec"], "-EXECABORT"),
        (vec!["multi", "flushall", "set k 1", "exec"], "-EXECABORT"),
        (vec!["multi", &large, &large, &large, "exec"], "-EXECABORT"),
        (vec!["watch k other", "multi", "set k 1", "exec"], "*-1"),
        (vec!["select 1", "set k 1", "select 0"], "+OK"),
        (vec!["lpush k 1"], "and no lists"),
    ] {
        let replies = client.request_all(&requests);
        assert!(replies.last().is_some_and(|reply| reply.contains(last)), "{replies:?}");
        assert_eq!(client.request("exists k"), ":0", "{replies:?}");
    }
}

/// A client that has seen the error assumes that no transaction is open, and would mistake `QUEUED` for a value.
#[test]
fn commands_after_a_rejected_multi_fail_until_the_next_multi() {
    let nodes = start_nodes(1, 1);
    let replies = nodes.leader().1.request_all(&["multi now", "set k 5", "get k", "multi", "incr k", "exec"]);
    assert!(replies[..3].iter().all(|reply| reply.starts_with("-ERR")), "{replies:?}");
    assert_eq!(replies[3..], ["+OK", "+QUEUED", "*1 :1"]);
}

/// Each of these replies holds a separate copy of the string.
#[test]
fn a_client_that_reads_no_replies_does_not_pile_up_versions_of_a_string() {
    const LENGTH: usize = 2 << 20;
    let nodes = start_nodes(1, 1);
    let (mut other, mut client) = (nodes.leader().1, nodes.connect(0));
    other.request(&format!("setrange k {} x", LENGTH - 1));
    client.send(&["append k x", "get k", "reset"].repeat(150));
    let mut versions = || other.request("setrange k 0 ''")[1..].parse::<usize>().unwrap() - LENGTH;
    wait_until("the replies fill the client's 128 MiB", || versions() >= 64);
    assert!(versions() < 100);
}

/// A read that finds an expired key is retried, after later reads in the pipeline have already completed.
#[test]
fn reads_in_a_pipeline_are_monotonic() {
    let nodes = start_nodes(1, 1);
    let (mut reader, mut writer) = (nodes.leader().1, nodes.connect(0));
    writer.request("incr k");
    for _ in 0..100 {
        reader.request("set {k}brief 1 px 2");
        std::thread::sleep(std::time::Duration::from_millis(3));
        reader.send(&["mget {k}brief k", "get k"]);
        writer.request("incr k");
        let [first, second] = [(); 2].map(|()| reader.reply().rsplit(' ').next().unwrap().parse::<u32>().unwrap());
        assert!(first <= second, "{first}, then {second}");
    }
}

#[test]
fn a_scan_returns_each_remaining_key_exactly_once() {
    let nodes = start_nodes(1, 4);
    let mut client = nodes.leader().1;
    let mut missing: BTreeSet<_> = (0..200).flat_map(|n| [format!("key{n}"), format!("key{{tag}}{n}")]).collect();
    client.request_all(&missing.iter().map(|key| format!("set {key} 1")).collect::<Vec<_>>());
    let mut cursor = "0".to_owned();
    for step in 0.. {
        let reply = client.request(&format!("scan {cursor} match key*"));
        let mut words = reply.split(' ').filter(|word| !word.starts_with(['*', '$']));
        cursor = words.next().unwrap().to_owned();
        let found: Vec<_> = words.inspect(|key| assert!(missing.remove(*key), "{key} again")).collect();
        assert!(found.len() < 20, "{reply}");
        client.request_all(&[format!("del {}", found.first().unwrap_or(&"none")), format!("set other{{tag}}{step} 1")]);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn a_script_has_the_same_result_on_all_replicas_and_after_a_restart() {
    let mut nodes = start_nodes(3, 1);
    let script = "local t = {a = 1, b = 2, [0.5] = 3, [tostring({})] = tostring(pcall), now = redis.call('time')[2]} \
                  for i = 1, 20 do pcall(function() t[{}] = i end) end \
                  t.error = select(2, pcall(string.gsub, 'a', 'a', function() error({}) end)) \
                  for name, value in pairs(t) do redis.call('hset', KEYS[1], tostring(name), value) end \
                  return redis.call('hgetall', KEYS[1])";
    let mut client = nodes.leader().1;
    let written = client.request(&format!("eval \"{script}\" 1 k"));
    assert!(written.starts_with("*12 "), "{written}");
    assert_eq!(client.request("wait 2 0"), ":2");
    for index in 0..3 {
        assert_eq!(nodes.read(index, "hgetall k"), written);
        nodes.kill(index);
        nodes.start_node(index);
        assert_eq!(nodes.read(index, "hgetall k"), written);
    }
    nodes.kill(2);
    wait_until("one replica has a write", || nodes.leader().1.request("wait 2 200") == ":1");
}

#[test]
fn a_slow_script_is_aborted_however_it_is_sent() {
    let nodes = start_nodes(3, 1);
    let mut client = nodes.leader().1;
    let script = "\"local s = ('0'):rep(7000) for i = 1, 1e4 do local _ = s + s end\"";
    let eval = format!("eval {script} 1 k");
    for requests in
        [&[&*eval][..], &[&format!("eval_ro {script} 1 k")], &[&format!("eval {script} 0")], &["multi", &eval, "exec"]]
    {
        let replies = client.request_all(requests);
        assert!(replies.last().unwrap().contains("too many steps"), "{requests:?}: {replies:?}");
    }
}

/// The server proposes consecutive plain `SET`s of one slot as a single entry.
#[test]
fn pipelined_sets_keep_their_order_among_other_commands() {
    let nodes = start_nodes(1, 2);
    let mut client = nodes.leader().1;
    let (mut requests, mut expected) = (Vec::new(), Vec::new());
    for (round, run) in [1, 2, 3, 63, 64, 65, 150].into_iter().enumerate() {
        for last in ["incr k", "getdel k", "set k 0 nx", "set other 1", "set k 7 ex 1000"] {
            requests.extend((1..=run).map(|step| format!("set {} {step}", if step == 2 { "{k}second" } else { "k" })));
            requests.push(last.to_owned());
            expected.extend(std::iter::repeat_n("+OK".to_owned(), run));
            let value = if run == 2 { 1 } else { run };
            expected.push(match last {
                "incr k" => format!(":{}", value + 1),
                "getdel k" => format!("${} {value}", value.to_string().len()),
                "set k 0 nx" => "$-1".to_owned(),
                _ => "+OK".to_owned(),
            });
        }
        requests.extend(["persist k".to_owned(), "exists {k}second".to_owned()]);
        expected.extend([":1".to_owned(), format!(":{}", round.min(1))]);
    }
    assert_eq!(client.request_all(&requests), expected);
}

#[test]
fn no_pipelined_set_is_acknowledged_without_a_majority() {
    let mut nodes = start_nodes(2, 1);
    let (leader, mut client) = nodes.leader();
    nodes.kill(1 - leader);
    let replies = client.request_all(&["set k 1", "set k 2", "set {k}other 3"]);
    assert!(replies.iter().all(|reply| reply.starts_with('-')), "{replies:?}");
}
