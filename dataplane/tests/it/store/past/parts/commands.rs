//! The commands give one report, one limit and one exit code for all parts.

use std::time::SystemTime;

use super::*;
use crate::support::Process;
use crate::support::wait::until;

/// Exit code, JSON output and error output.
fn report(words: &[&str]) -> (i32, Value, String) {
    let output = sluice(&[words, &["--json"]].concat());
    let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    (output.status.code().expect("a code"), json, text(&output.stderr))
}

/// One core, and then two starts with two cores.
fn site() -> Site {
    let site = Site::new();
    for (start, cores) in (0..).zip([Cores::One, Cores::Parts(2), Cores::Parts(2)]) {
        Capture::start(&site, None, cores).send_all(10 * start + 1..=10 * start + 10).stop();
    }
    site
}

#[test]
fn info_and_verify_cover_all_parts() {
    let site = site();
    let (code, info, _) = report(&["store", "info", site.path()]);
    let count = |key: &str| info[key].as_array().expect("a list").len();
    assert_eq!((code, count("parts"), count("segments"), count("streams")), (0, 2, 5, 4), "{info}");
    assert_eq!((&info["streams"][3]["data_records"], &info["streams"][3]["absent"]), (&30.into(), &0.into()));
    let shown = text(&sluice(&["store", "info", site.path()]).stdout);
    assert!(shown.contains(": 2 parts, 5 segments, 4 streams\n") && shown.contains("\n  part-1/00"), "{shown}");
    let (code, verified, _) = report(&["store", "verify", site.path()]);
    assert_eq!((code, &verified["segments"], &verified["data_records"]), (0, &5.into(), &120.into()));
    assert!(
        sluice::internal::store::Reader::open(&site.store)
            .is_err_and(|error| error.to_string().contains("several parts"))
    );

    let codes = || ["info", "verify", "query"].map(|verb| sluice(&["store", verb, site.path()]).status.code());
    let (part, away) = (site.store.join("part-1"), site.folder.path().join("away"));
    fs::rename(&part, &away).expect("moved");
    assert_eq!(codes(), [Some(3); 3], "the last part is missing");
    fs::rename(&away, &part).expect("moved");
    fs::write(site.store.join("parts"), "many\n").expect("written");
    assert_eq!(codes(), [Some(3); 3], "the number of parts is unknown");
    fs::remove_file(site.store.join("parts")).expect("deleted");
    assert_eq!(codes(), [Some(0); 3], "a downloaded copy");
    // The streams have more sequences than messages, so only the ranges show the copy.
    Capture::start(&site, None, Cores::Parts(2)).send_all(1_000..=1_000).stop();
    fs::create_dir(site.store.join("part-2")).expect("a folder");
    fs::copy(&segments(&site, "part-0")[0], site.store.join("part-2/0000000001-00000000.tri")).expect("copied");
    assert_eq!(codes(), [Some(3); 3], "two parts have the same messages");
}

#[test]
fn prune_deletes_the_oldest_segments_of_all_parts() {
    let site = site();
    let by_age = [("", 0), ("part-1", 0), ("part-0", 0), ("part-0", 1), ("part-1", 1)];
    let files = by_age.map(|(part, place)| segments(&site, part).swap_remove(place));
    for (hours, file) in (1..=5).rev().zip(&files) {
        let written = SystemTime::now() - Duration::from_secs(3_600 * hours);
        fs::File::open(file).and_then(|file| file.set_modified(written)).expect("dated");
    }
    let left = || files.iter().filter(|file| file.exists()).cloned().collect::<Vec<_>>();
    assert_eq!(report(&["store", "prune", site.path(), "--max-age", "210min"]).0, 0);
    assert_eq!(left(), files[2..]);
    let bytes = |file: &PathBuf| std::os::unix::fs::MetadataExt::blocks(&file.metadata().expect("a file")) * 512;
    let limit = format!("{}B", files[3..].iter().map(bytes).sum::<u64>());
    assert_eq!(report(&["store", "prune", site.path(), "--max-bytes", &limit]).0, 0);
    assert_eq!(left(), files[3..]);
    expect(&site, NO_RING, &["--from", "oldest"], 0, ["21..30"; 4]);
}

#[test]
fn the_ring_commands_take_a_directory_or_name_its_files() {
    let (site, recorded, ring) = (Site::new(), Site::new(), Shm::new("parts"));
    let capture = Capture::start(&site, Some(&ring), Cores::Parts(2)).send_all(1..=10);
    let (code, stat, _) = report(&["ring", "stat", ring.text()]);
    assert_eq!((code, &stat["held"], &stat["parts"][1]["head"]), (0, &44.into(), &22.into()), "{stat}");
    assert_eq!(tail(ring.text(), &["--from", "oldest"]).1, ["1..10"; 4]);
    for (words, code, said) in [
        (&["tail", "--hex"][..], 2, "part-0-of-2"),
        (&["tail", "--from", "5"], 4, "each part counts its records by itself"),
        (&["record", "--out", site.path()], 2, "record into another directory"),
    ] {
        let output = sluice(&[&["ring", words[0], ring.text()], &words[1..]].concat());
        assert!(output.status.code() == Some(code) && text(&output.stderr).contains(said), "{output:?}");
    }
    let mut recorder = Process::sluice(&["ring", "record", ring.text(), "--out", recorded.path()]);
    until("it records", || recorded.store.is_dir().then_some(()));
    let capture = capture.send_all(11..=50);
    let mut reader = until("the store is there", || {
        CursorReader::open(&ring, &recorded.store, &Begin::Oldest, HistorySettings::default(), None, Save::OnRequest)
            .ok()
    });
    let mut got = Got::default();
    got.read(&mut reader, |got| got.all_at(50));
    assert_eq!(got.texts(), ["1..50"; 4], "rings of parts beside a store without parts");
    capture.stop();

    // A live capture comes back, so the recorder stays.
    let capture = Capture::start(&site, Some(&ring), Cores::Parts(2)).send_all(51..=60);
    got.read(&mut reader, |got| got.all_at(60));
    let has_read = |part| {
        let ring = sluice::internal::ring::inspect::inspect(&ring.join(part)).expect("a ring");
        ring.readers.iter().any(|reader| reader.pid == recorder.id() && reader.cursor > ring.header.write_seq)
    };
    until("the recorder has read both parts", || {
        ["part-0-of-2", "part-1-of-2"].into_iter().all(has_read).then_some(())
    });
    capture.stop();
    recorder.signal(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(recorder.wait().code(), Some(0));
    expect(&recorded, NO_RING, &["--from", "oldest"], 0, ["1..60"; 4]);
}
