//! A whole delivery is complete, or its next step makes it so. One that is not whole says why.

use super::*;
use crate::support::command::{SLUICE, text};

const HOURS: &str = "[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Fri 00:05-00:55']\n";

/// An hour of a channel with prices, and of a group that counts from 1 each four minutes.
fn with_loops() -> Folder {
    let folder = Folder::new();
    let loops = cme_packets(9, (1..=24).cycle().skip(5).take(360), 10 * SECOND_US);
    folder.capture("cme.pcap", [cme_packets(1, 1..=360, 10 * SECOND_US), loops].concat());
    folder.write("hours.toml", HOURS);
    folder
}

#[test]
fn a_looping_group_gets_the_flag_that_completes_its_day() {
    let folder = with_loops();
    let line = "cme.pcap --day 2026-09-22 --hours hours.toml";
    assert!(folder.ends(3, line).next().contains("add --quiet-group 239.0.0.9:30000 "));
    folder.ends(0, &format!("{line} --quiet-group 239.0.0.9:30000"));

    let whole = folder.ends(1, "cme.pcap");
    assert!(whole.next_command().ends_with(" --quiet-group 239.0.0.9:30000"), "{whole:?}");
    folder.ends(0, whole.next_command());
}

#[test]
fn init_lists_a_looping_group_as_quiet_but_no_group_that_restarts_each_day() {
    let folder = with_loops();
    let site = folder.ends(0, "init cme.pcap --interface lo").out;
    assert!(site.contains("\nquiet = [\"239.0.0.9:30000\"]\n"), "{site}");
    folder.write("site.toml", &site.replace("# [feed.hours]\n", HOURS));
    folder.ends(0, "cme.pcap --day 2026-09-22 --hours site.toml");

    folder.capture("week.pcap", cme_packets(1, (1..=24).cycle().take(5 * 24), HOUR_US));
    assert!(!folder.ends(0, "init week.pcap --interface lo --protocol cme-mdp3").out.contains("quiet"));
}

#[test]
fn files_that_are_cut_at_midnight_get_the_flag_or_the_folder_that_they_need() {
    let folder = nasdaq();
    folder.write(
        "hours.toml",
        "[feed.hours]\nzone = 'America/New_York'\nopen = ['Mon-Fri 04:00-20:00']\nclosed = [2026-09-23]",
    );
    let line = "xnas/22 xnas/23 --day 2026-09-22";
    assert!(folder.ends(1, line).next().contains("--hours SITE.toml"));
    folder.ends(0, &format!("{line} --hours hours.toml"));

    let whole = folder.ends(1, "xnas/22 xnas/23");
    assert_eq!(whole.next_command(), "xnas/22 xnas/23 --day 2026-09-22 --hours hours.toml");

    // The date without quotes is a holiday.
    assert!(folder.ends(0, "xnas/21 --day 2026-09-23 --hours hours.toml").out.starts_with("Closed"));

    // A day that really lacks its morning still fails.
    std::fs::remove_file(folder.path("xnas/22/06.pcap")).expect("removed");
    folder.ends(1, &format!("{line} --hours hours.toml"));
}

#[test]
fn a_day_in_the_middle_of_a_week_gets_the_time_that_it_proves() {
    let folder = Folder::new();
    folder.capture("cme.pcap", cme_packets(1, 70_000..70_120, 30 * SECOND_US));
    folder.write("hours.toml", HOURS);

    let ran = folder.ends(1, "cme.pcap --day 2026-09-22 --hours hours.toml");
    let (_, time) = ran.next().split_once("replace --day with ").expect("a flag");
    assert_eq!(time, "--time 2026-09-22T00:00:00.002..00:55:00.000");
    folder.ends(0, &format!("cme.pcap --hours hours.toml {time}"));
}

#[test]
fn a_time_without_a_file_does_not_blame_sluice() {
    let folder = Folder::new();
    let frames = cme_packets(1, 1..=2_880, 30 * SECOND_US);
    folder.deliver(frames, |_| "glbx/22/0000.pcap".into());
    folder.write("hours.toml", "[feed.hours]\nzone = 'UTC'\nopen = ['Sun-Thu 22:00-21:00']");

    let ran = folder.ends(1, "glbx/22 --day 2026-09-23 --hours hours.toml");
    assert!(ran.out.contains("\nno capture has this time: 1 range") && !ran.out.contains("sluice was"), "{ran:?}");
    assert!(ran.next().contains("the folders of both dates"), "{ran:?}");
}

#[test]
fn a_delivery_must_have_each_listed_channel() {
    let folder = Folder::new();
    let frames = [1, 3].into_iter().flat_map(|group| cme_packets(group, 1..=60, MINUTE_US));
    folder.deliver(frames, |frame| format!("day/{}.pcap", group_of(frame)));
    folder.write("day/2.pcap", "");
    let side = |first: u8| {
        format!("[[feed.side]]\ngroups = {:?}\n", [0, 1, 2].map(|at| format!("239.0.0.{}:30000", first + at)))
    };
    let other = "[[feed]]\n[[feed.side]]\ngroups = ['239.5.5.5:1']\n";
    folder.write("site.toml", &format!("[[feed]]\n{HOURS}{}{}{other}", side(1), side(101)));
    folder.write("quiet.toml", &format!("[[feed]]\nquiet = ['239.0.0.102:30000']\n{HOURS}{}{}", side(1), side(101)));

    for asked in ["--day 2026-09-22", "--time 2026-09-22T00:10..00:20"] {
        let line = format!("day --protocol cme-mdp3 {asked}");
        let ran = folder.ends(3, &format!("{line} --hours site.toml"));
        assert!(ran.next().ends_with("add --without 239.0.0.2:30000"), "{ran:?}");

        folder.ends(0, &format!("{line} --hours quiet.toml"));
        folder.ends(0, &format!("{line} --hours site.toml --quiet-group 239.0.0.2:30000"));
        folder.ends(0, &format!("{line} --hours site.toml --without 239.0.0.2:30000"));
    }
    folder.ends(3, "day --protocol cme-mdp3 --time 2026-09-22T00:10..00:20 --pair 239.0.0.2:30000,239.0.0.102:30000");

    // One file or a store can be a part of a feed on purpose.
    folder.ends(0, "feed arbitrate day --out own --protocol cme-mdp3");
    for subject in ["day/1.pcap --protocol cme-mdp3", "own"] {
        let ran = folder.ends(0, &format!("{subject} --day 2026-09-22 --hours site.toml"));
        assert!(ran.out.contains("that --hours lists, but the data lacks: 239.0.0.2:30000"), "{ran:?}");
    }

    // The channel's first file is of a later date.
    let later =
        (0..60).map(|minute| cme_packet(2, 1 + minute, TUESDAY_US + 24 * HOUR_US + i64::from(minute) * MINUTE_US));
    folder.capture("day/2.pcap", later);
    folder.ends(3, "day --protocol cme-mdp3 --day 2026-09-22 --hours site.toml");
}

#[test]
fn a_real_file_on_tai_says_so_in_each_command() {
    let Some(folder) = Folder::with_cases() else { return };
    let file = "data/../cases/vendors/tops-2026.pcap.xz";
    for line in [
        "FILE --time 2026-07-13T12:05..12:06",
        "store query FILE --table trade --time 2026-07-13T12:05..12:06",
        "store export FILE --time 2026-07-13T12:05..12:06 --out minute.csv",
        "store tables FILE --out lake --feed iex --box a",
        "feed arbitrate FILE --out own",
    ] {
        let err = folder.ends(0, &line.replace("FILE", file)).err;
        assert_eq!(
            err.matches("are 37.000 s later than the venue's send times. This is the distance from UTC to TAI").count(),
            1,
            "{line}: {err}"
        );
    }
    assert!(!folder.ends(0, "data/iex/TOPS16.pcapng.gz --time 2017-07-10").err.contains("capture times"));
}

#[test]
fn the_warning_names_the_files_on_another_clock_and_its_distance() {
    let folder = Folder::new();
    for (late_us, expected) in [
        (
            37 * SECOND_US,
            "22/1.pcap: the capture times are 37.000 s later than the venue's send times (also in 1 more file). This",
        ),
        (-5 * SECOND_US, "are 5.000 s earlier than the venue's send times (also in 1 more file). sluice"),
    ] {
        // ITCH has its time in the messages. The first file is right.
        let file = |index: usize| index / 70;
        let frames = nasdaq_session(0).into_iter().enumerate();
        let frames =
            Vec::from_iter(frames.map(|(index, (at_us, frame))| (at_us + late_us * file(index).min(1) as i64, frame)));
        folder.deliver(frames.clone(), |frame| {
            format!("22/{}.pcap", file(frames.iter().position(|own| own == frame).expect("there")))
        });
        let err = folder.ends(0, "store query 22 --time 2026-09-22T15:00..16:00").err;
        assert!(err.contains(expected), "{err}");
    }

    folder.capture("itch.pcap", nasdaq_session(0).into_iter().map(|(at_us, frame)| (at_us - 4 * HOUR_US, frame)));
    assert!(folder.ends(0, "itch.pcap").err.contains("are 4h earlier"));

    let frames = cme_packets(1, 7_000..7_100, SECOND_US).into_iter();
    folder.capture("local.pcap", frames.map(|(at_us, frame)| (at_us - 5 * HOUR_US, frame)));
    let err = folder.ends(1, "local.pcap --protocol cme-mdp3").err;
    assert!(err.contains("are 5h earlier") && err.contains("local time") && !err.contains("TAI"), "{err}");
}

#[test]
fn next_steps_repeat_the_arguments_and_can_be_run() {
    let folder = Folder::new();
    let frames = cme_packets(1, 7_000..7_060, 10 * SECOND_US);
    let mut files = folder.deliver(frames, |(at_us, _)| format!("day/{}.pcap", (at_us - TUESDAY_US) / MINUTE_US));
    let described = folder.ends(0, "feed protocols cme-mdp3").out.replace("\"cme-mdp3\"", "\"own\"");
    folder.write("own.toml", &described);

    files.reverse();
    for (input, repeated) in [(files.join(" "), "day".into()), (files[..6].join(" "), files[..6].join(" "))] {
        let ran = folder.ends(1, &format!("{input} --protocol own.toml"));
        assert!(ran.next_command().starts_with(&format!("{repeated} --protocol own.toml --time ")), "{ran:?}");
        assert_eq!(ran.err, "");
        folder.ends(0, ran.next_command());
    }
}

#[test]
fn only_a_terminal_gets_no_columns_of_zeros() {
    let folder = nasdaq();
    let mut python = std::process::Command::new("python3");
    python.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", SLUICE, "xnas"]).current_dir(folder.path("."));
    let on_terminal = text(&python.output().expect("python3 starts").stdout);

    let head = |out: &str| {
        Vec::from_iter(out.lines().find(|line| line.starts_with("stream")).expect("a table").split_whitespace())
            .join(" ")
    };
    assert_eq!(head(&on_terminal), "stream run packets heartbeats messages first last gaps lost time (UTC) groups");
    assert!(head(&folder.ends(0, "xnas").out).contains("lost duplicates reordered unconfirmed bytes lost time"));
}

#[test]
fn a_feed_without_tables_is_named_with_its_one_step() {
    let Some(folder) = Folder::with_cases() else { return };
    for (file, step) in [
        ("data/framings/nyse-integrated/made-ab.pcap", "nyse-pillar needs a layout of its messages"),
        ("day/data/cme-310-a.pcap.xz", "cme-mdp3 needs the venue's SBE schema"),
    ] {
        let err = folder.ends(2, &format!("store query {file} --table trade")).err;
        assert!(err.contains(step) && !err.contains("MIAX"), "{err}");
    }
}

#[test]
fn one_repeated_packet_hides_no_other_packet() {
    let Some(folder) = Folder::with_cases() else { return };
    let report = folder.ends(1, "data/framings/iex-deepplus/1_0_2-all_message_types.pcap --json");
    assert_eq!(report.each("segments"), serde_json::json!([13]));
    assert_eq!(report.json()["verdict"]["sessions"][0]["lost"], 59_151);
}

#[test]
fn a_third_path_with_its_own_messages_counts_beside_two_copies() {
    let folder = Folder::new();
    let from = |host: u8, numbers: Vec<u32>| {
        let packets =
            numbers.into_iter().map(|number| cme_packet(1, number, TUESDAY_US + i64::from(number) * SECOND_US));
        packets.map(move |(at_us, frame)| {
            let sent = crate::support::frames::Udp::to([239, 0, 0, 1].into(), 30_000, &frame[42..]);
            (at_us + i64::from(host), crate::support::frames::Udp { source: [10, 9, 0, host].into(), ..sent }.frame())
        })
    };
    let afternoon = (41..60).filter(|number| *number != 50).collect();
    folder
        .capture("day.pcap", from(1, (1..=40).collect()).chain(from(2, (1..=40).collect())).chain(from(3, afternoon)));
    assert_eq!(folder.ends(1, "day.pcap --protocol cme-mdp3 --json").json()["verdict"]["sessions"][0]["lost"], 1);
}

#[test]
fn damage_is_not_taken_for_silence() {
    // One version of n2disk stores two bytes more than the frame had on the wire.
    let folder = Folder::new();
    std::fs::create_dir(folder.path("n2disk")).expect("made");
    folder.capture("n2disk/1.pcap", cme_packets(1, 1..9, SECOND_US));
    let mut bytes = std::fs::read(folder.path("n2disk/1.pcap")).expect("read");
    let record_bytes = 16 + usize::from(bytes[32]);
    bytes[24..].chunks_mut(record_bytes).for_each(|record| record[12] -= 2);
    std::fs::write(folder.path("n2disk/1.pcap"), bytes).expect("written");

    for line in ["n2disk/1.pcap", "feed decode n2disk", "feed arbitrate n2disk --out own", "init n2disk --interface lo"]
    {
        let ran = folder.output(line);
        assert!(ran.code != 0 && ran.err.contains("is damaged at offset 24"), "{line}: {ran:?}");
        assert!(!ran.err.contains("nothing was sent"), "{line}: {ran:?}");
    }
}
