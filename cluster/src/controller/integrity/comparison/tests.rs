use super::*;
use raftyard_node::entries::LogIndex;

/// Each word describes a member. Its first character is the checksum, or `-` for no reply, `n` for a store without
/// checksums, or `f` for a failure. The letters after it mean learner (`l`), unchecked copy (`u`), disputed (`?`),
/// differs (`d`) and corrupt (`c`).
fn compare(members: &str) -> Comparison {
    let read = |(id, word): (u64, &str)| {
        let digest = match &word[..1] {
            "-" => Digest::Missing,
            "n" => Digest::Unsupported,
            "f" => Digest::Failed(String::new()),
            digit => Digest::Value(digit.parse().unwrap()),
        };
        let reasons =
            [('?', QuarantineReason::Disputed), ('d', QuarantineReason::Differs), ('c', QuarantineReason::Corrupt)];
        let reason = reasons.into_iter().find_map(|(letter, reason)| word.contains(letter).then_some(reason));
        let mark = Mark { reason, is_unchecked_copy: word.contains(['u', 'l']), ..Mark::default() };

        let member = Member { replica: ReplicaId(id), node: NodeId(id) };
        Reading { member, is_voter: !word.contains('l'), mark: (word != "-").then_some(mark), digest }
    };

    let version = DataVersion { generation: 1, index: LogIndex(9) };
    Comparison::new(version, (1..).zip(members.split(' ')).map(read).collect())
}

#[test]
fn only_a_majority_of_independent_copies_decides() {
    for (case, members, expected) in [
        ("all agree", "1 1 1", "ok ok ok"),
        ("a majority wins", "2 1 1", "differs ok ok"),
        ("a tie", "1 2 -", "disputed disputed"),
        ("three checksums", "1 2 3", "disputed disputed disputed"),
        ("the absent voters could turn the result", "1 1 2 - -", "disputed disputed disputed"),
        ("a returning voter ends a dispute", "1? 2? 2", "differs ok ok"),
        ("the absence of the opponent ends no dispute", "1? - -", "disputed"),
        ("the failure of the opponent ends no dispute", "1? -c", "disputed corrupt"),
        ("a copy shares the dispute of its source", "1? -c 1u", "disputed corrupt disputed"),
        ("a copy shares it while the opponent is absent", "1? - 1u", "disputed disputed"),
        ("a second independent voter ends that dispute", "1? -c 1", "ok corrupt ok"),
        ("a differing replica has no say", "2d 2 1", "differs disputed disputed"),
        ("a copy does not confirm its source", "2 2u 1", "disputed disputed disputed"),
        ("one voter does not outvote a copy", "-c 2u 1", "corrupt disputed disputed"),
        ("a learner falls with its source", "2 1 1 2l", "differs ok ok differs"),
        ("a short snapshot", "1 2l", "ok differs"),
        ("a copy waits for a second replica", "1 1u -", "ok unchecked"),
        ("all voters are copies", "1u 1u 1u", "unchecked unchecked unchecked"),
        ("the other copy is faulty", "1 2ud 1u", "ok differs unchecked"),
        ("the other copy is released", "1 1ud 1u", "ok ok ok"),
        ("an equal checksum releases a differing replica", "1d 1 1", "ok ok ok"),
        ("an equal checksum does not disprove corruption", "1c 1 1", "corrupt ok ok"),
        ("a store without checksums", "n nu -", "ok ok"),
        ("voters without checksums end no dispute", "1? - n n n", "disputed ok ok ok"),
    ] {
        let describe = |(_, mark): (Member, Mark)| match mark.reason {
            Some(reason) => reason.to_string(),
            None => if mark.is_unchecked_copy { "unchecked" } else { "ok" }.to_owned(),
        };
        assert_eq!(compare(members).marks().map(describe).collect::<Vec<_>>().join(" "), expected, "{case}");
    }
}

#[test]
fn a_faulty_replica_is_discarded_only_if_the_sound_replicas_agree() {
    for members in ["-c 1 1", "2d 1 1", "-c -c 1", "-c n n", "-c 1"] {
        assert!(compare(members).allows_discarding(ReplicaId(1)), "{members}");
    }
    for members in ["-c", "-c -c -c", "-c 1 2", "-c 1 -", "-c f f", "-c n -", "1? 2?", "1d 1 1"] {
        assert!(!compare(members).allows_discarding(ReplicaId(1)), "{members}");
    }
}

#[test]
fn a_voter_is_exchanged_only_for_a_checked_copy() {
    let exchanges = |members, is_repair| {
        compare(members).allows_exchange(&[ReplicaId(4)], &[ReplicaId(3)], |voter| is_repair && voter.node.0 == 3)
    };

    for members in ["1 1 1 1l", "n n n nl", "f f f fl", "1 -c 1 1l"] {
        assert!(exchanges(members, false), "{members}");
    }
    for members in ["1 1 1 2l", "2 1 1 2l", "1 1 1 -l", "1 1 1 fl", "1 2 - 1l", "1 - - 1l"] {
        assert!(!exchanges(members, false) && !exchanges(members, true), "{members}");
    }
    assert!(exchanges("1 1u - 1l", true) && !exchanges("1 1u - 1l", false));
}

#[test]
fn a_partition_does_not_shrink_to_its_faulty_replicas() {
    assert!(compare("1 1 1").allows_exchange(&[], &[ReplicaId(3)], |_| false));
    assert!(!compare("1 2 1").allows_exchange(&[], &[ReplicaId(3)], |_| false));
}

#[test]
fn a_dispute_is_ruled_only_for_the_replicas_that_have_not_stored_it() {
    let disputed = Ruling::Quarantine(QuarantineReason::Disputed);

    assert_eq!(compare("1? -c").rulings(&[]), []);
    assert_eq!(compare("1? 2").rulings(&[]), [(NodeId(2), disputed)]);
    assert_eq!(compare("1? 2?").rulings(&[NodeId(1)]), [(NodeId(1), disputed)]);
}
