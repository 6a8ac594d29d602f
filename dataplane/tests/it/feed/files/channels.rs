//! Which groups are one channel, and which inputs are one side.

use serde_json::{Value, json};

use super::{Folder, cme_packet, mold_packets, without};

#[test]
fn channels_with_one_session_name_are_separate_streams() {
    let Some(folder) = Folder::with_cases() else { return };
    let files = ["day/shared-session-a.pcap.xz", "day/shared-session-b.pcap.xz"];
    let merged = folder.ends(0, &format!("feed arbitrate {} --json", files.join(" ")));
    assert_eq!(merged.each("stream"), json!(["moldudp64/20240315/r0", "moldudp64/20240315/g2/r0"]));
    assert_eq!((merged.each("unique"), merged.each("gap")), (json!([199, 199]), json!([1, 1])));
    assert_eq!(merged.each("groups")[1], json!([["239.10.1.2:20002"], ["239.10.2.2:21002"]]));
    let gaps = folder.ends(1, &format!("feed gaps {} --json", files[0]));
    assert_eq!(gaps.each("copy"), json!(["239.10.1.1:20001", "239.10.1.2:20002"]));
    assert_eq!((gaps.each("messages"), &gaps.json()["copies"]), (json!([198, 198]), &Value::Null));
    let run = folder.run("moldudp64", &files);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(folder.stored("s"), ["moldudp64/20240315/g2/r0 199", "moldudp64/20240315/r0 199"]);
}

#[test]
fn keys_follow_the_addresses_and_sides_are_paired_by_contents() {
    let folder = Folder::new();
    // The channel with the higher address begins first. On side B it has the lower one. A third channel has numbers far from both.
    let far = |group| mold_packets(group, 3, 5001..=5020).into_iter().map(|(at_us, frame)| (at_us - 5_000_000, frame));
    folder.capture("a", [mold_packets(1, 1, 5..=40), mold_packets(2, 2, 1..=20), far(3).collect()].concat());
    folder.capture("b", [mold_packets(12, 1, 5..=40), mold_packets(11, 2, 1..=30), far(13).collect()].concat());
    let keys = ["moldudp64/SESSION001/g2/r0 30", "moldudp64/SESSION001/g3/r0 20", "moldudp64/SESSION001/r0 36"];
    folder.ends(0, "feed arbitrate a b --out merged");
    assert_eq!(folder.stored("merged"), keys);
    assert_eq!(folder.run("moldudp64", &["a", "b"]).code, 0);
    assert_eq!(folder.stored("s"), keys);
}

#[test]
fn run_reads_every_group_of_a_file() {
    let Some(folder) = Folder::with_cases() else { return };
    let run = folder.run("cme-mdp3", &["day/lossy-group.pcap.xz"]);
    assert_eq!(
        (run.code, folder.stored("s")),
        (0, vec!["cme-mdp3/g2/r0 58".into(), "cme-mdp3/r0 300".into()]),
        "{run:?}"
    );
}

#[test]
fn a_file_with_only_the_first_copies_has_no_loss() {
    let Some(folder) = Folder::with_cases() else { return };
    for pair in ["", " --pair 239.10.1.1:20001,239.10.2.1:21001"] {
        let gaps = folder.ends(1, &format!("feed gaps day/first-copy-only.pcap.xz --json{pair}"));
        assert_eq!((gaps.each("messages"), gaps.each("gaps")), (json!([400]), json!([[]])), "{gaps:?}");
        let merged = folder.ends(0, &format!("feed arbitrate day/first-copy-only.pcap.xz --json{pair}"));
        assert_eq!((merged.each("unique"), merged.each("gap")), (json!([400]), json!([0])), "{merged:?}");
        assert_eq!(merged.json()["leads"][0]["first_share"], json!([362.0 / 400.0, 38.0 / 400.0]));
    }
    let list = folder.ends(0, "feed arbitrate day/first-copy-only.pcap.xz --csv");
    assert_eq!(list.out.lines().count(), 1, "{list:?}");
}

#[test]
fn a_named_pair_says_which_group_is_side_a() {
    let folder = Folder::new();
    folder.capture("both", [mold_packets(1, 1, without(1..=20, &[5])), mold_packets(2, 1, 1..=20)].concat());
    let merged = folder.ends(0, "feed arbitrate both --json --pair 239.0.0.2:30000,239.0.0.1:30000");
    let sides = &merged.each("sides")[0];
    assert_eq!((&sides[0]["gaps"], &sides[1]["gaps"]), (&json!([]), &json!([[5, 5]])));
    let twice = folder.ends(2, "feed arbitrate both --pair 239.0.0.2:30000,239.0.0.1:30000 --resent 239.0.0.1:30000");
    assert!(twice.err.contains("239.0.0.1:30000 is named twice"), "{twice:?}");
}

#[test]
fn a_third_copy_and_a_channel_with_one_copy_are_stored() {
    let folder = Folder::new();
    let lossy = |group| mold_packets(group, 1, without(1..=20, &[7]));
    folder.capture("all", [lossy(1), lossy(2), mold_packets(3, 1, 1..=20), mold_packets(4, 2, 1..=10)].concat());
    let merged = folder.ends(0, "feed arbitrate all --out s");
    assert_eq!(folder.stored("s"), ["moldudp64/SESSION001/g2/r0 10", "moldudp64/SESSION001/r0 20"]);
    assert!(merged.err.contains("further copies of the feed, to 239.0.0.3:30000"), "{merged:?}");
}

#[test]
fn a_lossy_group_is_a_feed() {
    let Some(folder) = Folder::with_cases() else { return };
    let gaps = folder.ends(1, "feed gaps day/lossy-group.pcap.xz");
    let row: Vec<&str> = gaps
        .out
        .lines()
        .filter(|line| line.starts_with("cme-mdp3"))
        .nth(1)
        .expect("a second row")
        .split_whitespace()
        .collect();
    assert_eq!((row[2], row[10]), ("239.10.1.2:20002", "238"), "{gaps:?}");
    // Also if no better group shows the protocol.
    folder.capture("alone", (1..=60).map(|at| cme_packet(1, 5 * at, 5000 * i64::from(at))));
    assert_eq!(folder.ends(1, "feed gaps alone --json").each("protocol"), json!(["cme-mdp3"]));
}

#[test]
fn the_real_miax_capture_is_detected() {
    let Some(folder) = Folder::with_cases() else { return };
    let gaps = folder.ends(1, "feed gaps data/feeds/Miax.Tom.Mach.v1.9.Miax.Tom.Mach.v1.9.Example.pcap --json");
    let found = ["protocol", "messages", "gaps"].map(|key| gaps.each(key));
    assert_eq!(found, [json!(["miax-mach"]), json!([50_892]), json!([[]])]);
}

#[test]
fn a_group_of_resent_packets_fills_the_gaps() {
    let Some(folder) = Folder::with_cases() else { return };
    let files = "day/gap-group-a.pcap.xz day/gap-group-b.pcap.xz";
    for resent in ["239.10.1.5:20005", "239.10.1.5:20005=239.10.2.1:21001"] {
        let merged = folder.ends(0, &format!("feed arbitrate {files} --json --resent {resent}"));
        assert_eq!(merged.each("gap"), json!([0]), "{merged:?}");
        let gaps = folder.ends(1, &format!("feed gaps {files} --json --resent {resent}")).json();
        assert_eq!((&gaps["copies"][0]["lost_on_all"], &gaps["resent"][0]["filled"]), (&json!(0), &json!(4)), "{gaps}");
    }
    let unnamed = folder.ends(0, &format!("feed arbitrate {files}"));
    assert!(unnamed.err.contains("give --resent 239.10.1.5:20005=239.10."), "{unnamed:?}");
}

#[test]
fn each_side_can_have_several_files() {
    let Some(folder) = Folder::with_cases() else { return };
    let a = "--side-a day/part2-a.pcap.xz day/part1-a.pcap.xz";
    let merged = folder.ends(0, &format!("feed arbitrate --json {a} --side-b day/part1-b.pcap.xz day/part2-b.pcap.xz"));
    assert_eq!(merged.each("gaps"), json!([[[1200, 1209]]]));
    let missing = folder.ends(3, &format!("feed arbitrate {a} --side-b day/part1-b.pcap.xz nowhere"));
    assert!(missing.err.contains("nowhere"), "{missing:?}");
}

#[test]
fn a_truth_has_no_loss_before_the_first_packet_of_its_source() {
    let Some(folder) = Folder::with_cases() else { return };
    for source in ["restart-first-lost", "shared-session-a"] {
        folder.ends(0, &format!("feed split day/{source}.pcap.xz --out-dir d"));
        folder.ends(0, "feed arbitrate d/a.pcap d/b.pcap --truth d/truth.json");
    }
}

#[test]
fn a_no_break_space_in_a_protocol_is_named() {
    let folder = Folder::new();
    std::fs::write(folder.path("own.toml"), "[[protocol]]\nname\u{a0}= \"own\"\n").expect("written");
    let refused = folder.ends(2, "feed gaps --protocol own.toml day.pcap");
    assert!(refused.err.contains("line 2, column 5: there is a no-break space"), "{refused:?}");
}
