//! An upload keeps the proof of each day, whatever happens to the local store.

use std::os::unix::fs::MetadataExt;

use super::*;

/// A host that stores days of March 2024, one in each run.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Site {
        let site = Site(tempfile::tempdir().expect("a folder"));
        configure(site.0.path(), "upload = \"up\"");
        site
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    /// Both outputs of a command.
    #[track_caller]
    fn sluice(&self, line: &str, code: i32) -> String {
        let (output, told) = ended(command_in(self.0.path(), &Vec::from_iter(line.split(' '))), code);
        output + &told
    }

    fn generate(&self, day: u32) {
        let flags = format!("--session {day} --start 2024-03-{day}T14:00:00Z --out a.pcapng");
        self.sluice(&format!("feed generate --protocol deep --messages 200 {flags}"), 0);
    }

    #[track_caller]
    fn trade(&self, day: u32) -> String {
        self.generate(day);
        self.sluice("run run.toml", 0)
    }

    #[track_caller]
    fn verdict(&self, store: &str, day: u32, code: i32) -> String {
        self.sluice(&format!("store coverage {store} --time 2024-03-{day}"), code)
    }

    fn copy_files(&self, from: &str, to: &str) {
        fs::create_dir_all(self.path(to)).expect("a folder");
        for entry in fs::read_dir(self.path(from)).expect("a folder").flatten() {
            fs::copy(entry.path(), self.path(to).join(entry.file_name())).expect("copied");
        }
    }
}

#[test]
fn only_damage_changes_an_archived_day() {
    let site = Site::new();
    site.trade(11);
    let before = site.verdict("up", 11, 0);
    let object = site.path("up/days/2024-03-11.spans");
    let written = || fs::metadata(&object).map(|file| (file.ino(), file.mtime_nsec())).expect("there");
    let first_written = written();
    site.trade(12);
    // As retention does it. The repair takes the segment's facts out of the local spans.
    let oldest = segments(&site.path("store")).into_keys().next().expect("a segment");
    fs::remove_file(site.path("store").join(&oldest)).expect("there");
    fs::remove_file(site.path("store/segments.spans")).expect("there");
    site.sluice("store repair store", 3);
    site.trade(13);
    assert_eq!(site.verdict("up", 11, 0), before);
    assert_eq!(written(), first_written, "an old day does not travel again");

    let bytes = fs::read(&object).expect("there");
    fs::write(&object, &bytes[..bytes.len() - 1]).expect("writable");
    assert!(site.verdict("up", 11, 1).contains("days/2024-03-11.spans"));
    site.verdict("up", 13, 0);
    fs::write(&object, bytes).expect("writable");
    fs::remove_file(site.path("up").join(oldest)).expect("there");
    assert!(site.sluice("store coverage up", 1).contains("segment 1 is missing"));
    site.sluice("store query up", 3);
    site.verdict("up", 12, 0);
}

#[test]
#[ignore = "slow"]
fn a_new_disk_and_a_disk_from_a_backup_get_folders_of_their_own() {
    let site = Site::new();
    site.trade(11);
    site.copy_files("store", "backup");
    site.trade(12);
    let first = || (segments(&site.path("up")), fs::read(site.path("up/days/manifest")).expect("there"));
    let before = first();

    fs::remove_dir_all(site.path("store")).expect("there");
    assert!(site.trade(13).contains("is uploaded to up/store-2"));
    site.trade(14);
    assert!(segments(&site.path("up/store-2")) == segments(&site.path("store")));

    fs::remove_dir_all(site.path("store")).expect("there");
    site.copy_files("backup", "store");
    site.trade(15);
    assert!(segments(&site.path("up/store-3")) == segments(&site.path("store")));

    assert!(first() == before);
    assert!(site.verdict("up", 12, 0).contains("`sluice up/store-2`"));
    for archive in ["up".into(), format!("file://{}", site.path("up").display())] {
        site.sluice(&format!("store coverage {archive}"), 3);
    }
    site.verdict("up/store-2", 13, 0);
    site.verdict("up/store-3", 11, 0);
}

#[test]
fn an_upload_without_its_last_part_is_incomplete() {
    let site = Site::new();
    for (part, day) in [(0, 11), (1, 12)] {
        site.generate(day);
        site.sluice(&format!("feed arbitrate a.pcapng --out {day}"), 0);
        site.copy_files(&day.to_string(), &format!("store/part-{part}"));
    }
    fs::write(site.path("store/parts"), "2\n").expect("writable");
    site.trade(13);
    site.sluice("store coverage up", 0);
    assert_eq!(fs::read(site.path("up/streams.channels")).ok(), fs::read(site.path("store/streams.channels")).ok());
    fs::remove_dir_all(site.path("up/part-1")).expect("there");
    assert!(site.sluice("store coverage up", 1).contains("this part of the store is missing"));
    // A disk that is not mounted looks so.
    fs::create_dir(site.path("up/part-1")).expect("a folder");
    assert!(site.sluice("store coverage up", 1).contains("this part of the store is missing"));
}

#[test]
fn an_archive_that_loses_its_manifest_and_its_last_segments_is_not_complete() {
    // No later upload replaces `segments.manifest`. Version 0.8.0 sent the first copy, and a key that cannot read sends the second.
    for old_copy in [None, Some("up/days/manifest"), Some("store/segments.manifest")] {
        let site = Site::new();
        site.trade(11);
        if let Some(source) = old_copy {
            fs::copy(site.path(source), site.path("up/segments.manifest")).expect("copied");
        }
        site.trade(12);
        let newest = segments(&site.path("up")).into_keys().next_back().expect("a segment");
        for key in ["days/manifest", &newest] {
            fs::remove_file(site.path("up").join(key)).expect("there");
        }

        let url = format!("file://{}", site.path("up").display());
        for (line, code) in [
            (format!("store coverage {url}"), 1),
            (format!("store coverage {url} --time 2024-03-12"), 1),
            (format!("store restore {url} --out copy"), 3),
            ("store query up".into(), 3),
        ] {
            let told = site.sluice(&line, code);
            assert!(told.contains("days/manifest is missing"), "{line}: {told}");
        }
        assert!(site.sluice("store coverage up", 1).contains("the next upload writes it again"));
        assert!(!site.sluice("store coverage copy", 3).starts_with("Complete"));
        assert_eq!(segments(&site.path("copy")), segments(&site.path("up")), "the restore fetches all that is left");

        site.trade(13);
        site.verdict(&url, 11, 0);
    }
}

#[test]
fn an_archive_gets_back_its_claim_and_all_its_dates() {
    let site = Site::new();
    site.trade(11);
    assert!(!site.path("up/segments.manifest").exists() && !site.path("up/segments.spans").exists());
    // Version 0.8.0 sent this copy too.
    fs::copy(site.path("up/days/manifest"), site.path("up/segments.manifest")).expect("copied");
    site.trade(12);
    site.trade(13);
    let before = site.verdict("up", 12, 0);

    // As retention does it. Only the archive has the facts of these two days afterwards.
    for name in segments(&site.path("store")).into_keys().take(2) {
        fs::remove_file(site.path("store").join(name)).expect("there");
    }
    fs::remove_file(site.path("store/segments.spans")).expect("there");
    site.sluice("store repair store", 3);
    for key in ["up/days/manifest", "up/store.owner"] {
        fs::remove_file(site.path(key)).expect("there");
    }

    site.trade(14);
    assert!(site.path("up/store.owner").exists());
    assert_eq!(site.verdict("up", 12, 0), before);
    assert!(text(&fs::read(site.path("up/days/manifest")).expect("there")).contains(r#""dates":[[19793,19796]]"#));
}

#[test]
#[ignore = "slow"]
fn an_object_above_its_limit_is_neither_read_nor_replaced() {
    let site = Site::new();
    site.trade(11);
    let url = format!("file://{}", site.path("up").display());
    let resize = |key: &str, bytes: u64| {
        let file = fs::File::options().write(true).open(site.path("up").join(key)).expect("there");
        let before = file.metadata().expect("there").len();
        file.set_len(bytes).expect("a sparse file");
        before
    };
    for (key, limit) in [("days/manifest", 32 << 20), ("days/2024-03-11.spans", 2 << 30)] {
        let size = resize(key, limit + 1);
        let expected = format!("{key}: the object is larger than its limit of {limit} bytes");
        for output in [site.verdict(&url, 11, 4), site.sluice("run run.toml", 3)] {
            assert!(output.contains(&expected), "{output}");
        }
        assert_eq!(resize(key, size), limit + 1);
    }
    site.verdict(&url, 11, 0);
}
