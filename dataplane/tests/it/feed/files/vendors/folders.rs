//! A folder works wherever a capture works.

use std::os::unix::fs::symlink;

use super::*;
use crate::support::Process;
use crate::support::command::{SLUICE, text};

#[test]
#[ignore = "slow"]
fn each_command_reads_a_folder_as_it_reads_one_file_with_the_same_packets() {
    let folder = nasdaq();
    folder.capture("all.pcap", (-1..=1).flat_map(nasdaq_session));

    for line in [
        "feed gaps INPUT --csv",
        "feed decode INPUT",
        "feed arbitrate INPUT --out stored --json",
        "feed split INPUT --out sides --loss-a 10% --json",
        "store query INPUT --table trade --day 2026-09-22",
        "store export INPUT --out - --format csv",
        "store tables INPUT --out lake --feed itch --box a",
        "init INPUT --interface lo",
    ] {
        let [of_file, of_folder] = ["all.pcap", "xnas"].map(|input| {
            let out = folder.ends(0, &line.replace("INPUT", input)).out.replace(input, "INPUT");
            ["stored", "lake"].iter().for_each(|made| _ = std::fs::remove_dir_all(folder.path(made)));
            out
        });
        assert_eq!(of_folder, of_file, "{line}");
    }
    assert_eq!(folder.ends(0, "store query xnas --table trade --day 2026-09-22").out.lines().count(), 1 + 205);
    assert_eq!(folder.ends(0, "feed bench xnas --json").json()["cores"][0]["messages"], 3 * 205);
    assert!(folder.ends(0, "xnas").out.starts_with("Complete: moldudp64, 1 channel, 3 sessions"));
}

#[test]
fn a_repair_takes_a_day_from_two_subfolders() {
    let folder = nasdaq();
    folder.capture("own.pcap", nasdaq_session(0).into_iter().take(190));
    folder.ends(0, "feed arbitrate own.pcap --out own");

    folder.ends(0, "store repair own xnas --day 2026-09-22");
    assert_eq!(folder.ends(0, "store query own").messages(), 205);
}

#[test]
fn only_a_folder_without_captures_is_descended_and_never_a_store() {
    let folder = nasdaq();
    folder.ends(0, "feed arbitrate xnas --out xnas/stored");
    // Each of these would make the verdict fail.
    for name in ["xnas/stored/x.pcap", "xnas/22/old/x.pcap", "xnas/.trash/x.pcap"] {
        folder.deliver(nasdaq_session(5).into_iter().skip(9), |_| name.into());
    }
    folder.write("xnas/manifest.json", "{}");
    symlink(".", folder.path("xnas/again")).expect("a link");
    symlink("22", folder.path("xnas/latest")).expect("a link");

    let ran = folder.ends(0, "xnas");
    let expected = [
        "sluice: left out xnas/.trash and 1 more: hidden, or no capture file",
        "sluice: left out xnas/stored: sluice reads no captures from a store",
        "sluice: warning: left out xnas/22/old: a subfolder is read only if the folder above it has no capture, or if you name it",
    ];
    assert_eq!(Vec::from_iter(ran.err.lines()), expected);

    // A date whose disk is not mounted is no empty date.
    symlink("/nowhere/24", folder.path("xnas/25")).expect("a link");
    assert!(folder.ends(1, "xnas").err.contains("xnas/25"));
    assert!(folder.ends(2, "store info xnas").err.contains("xnas is a folder of captures, not a store"));
}

#[test]
fn too_many_files_get_their_folder_as_advice() {
    let folder = nasdaq();
    for (line, common) in [
        ("store repair own xnas/22/08.pcap xnas/22/10.pcap", "xnas/22"),
        ("feed arbitrate xnas/22/08.pcap xnas/22/10.pcap xnas/23/00.pcap --out day", "xnas"),
        ("store query xnas/21 xnas/22", "xnas"),
    ] {
        assert!(folder.ends(2, line).err.contains(&format!("give their folder: {common}\n")), "{line}");
    }
}

#[test]
fn tables_of_a_folder_can_lie_in_it_and_are_written_once() {
    let folder = nasdaq();
    let line = "store tables xnas --out xnas/lake --feed itch --box a --json";
    assert_eq!(folder.ends(0, line).json()["rows"]["trade"], 3 * 205);

    std::fs::rename(folder.path("xnas/22"), folder.path("xnas/tuesday")).expect("renamed");
    assert_eq!(folder.ends(0, line).json()["complete_before"], 1);
}

#[test]
#[ignore = "slow"]
fn each_of_192_groups_has_its_own_rotated_files() {
    let folder = Folder::new();
    // The groups send in another order in each minute, so their files begin and end in another order too.
    let packet = |group: u8, number: u32| {
        let channel = u32::from(group - 1) % 96;
        let at_us =
            TUESDAY_US + i64::from(number) * 30 * SECOND_US + i64::from((channel + 1) * number * 37 % 97) * 1000;
        cme_packet(group, 1000 * channel + number, at_us)
    };
    let frames = (1..=192).flat_map(|group| (2..42).map(move |number| packet(group, number)));
    folder.deliver(frames, |frame| format!("day/{}-{}.pcap", group_of(frame), (frame.0 - TUESDAY_US) / MINUTE_US));

    // With fewer descriptors than files, as long as the hard limit allows more.
    let limited = |line: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("ulimit -Sn 128 && exec \"$0\" {line} --protocol cme-mdp3"), SLUICE]);
        let output = Process::run(shell.current_dir(folder.path(".")).stdin(std::process::Stdio::null()));
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout)
    };
    let verdict = limited("day --time 2026-09-22T00:02..00:20");
    assert!(verdict.starts_with("Complete: cme-mdp3, 96 channels, 2 sides,"), "{verdict}");
    assert!(limited("feed arbitrate day --out own").contains("3840 messages stored in own"));
}
