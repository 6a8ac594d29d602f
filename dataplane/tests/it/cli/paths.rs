//! A URL is no path, and a lock also holds for a host that sees only the locks of regular files.

use std::fs::{self, File};

use sluice::internal::sys::file::{is_locked, lock_exclusive};

use crate::support::command::{sluice_line, text};

#[test]
fn a_url_is_refused_where_a_path_is_needed() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = "[[core]]\nname = \"c\"\n[[store]]\nname = \"s\"\ncore = \"c\"\npath = \"s3://firm/day\"\n";
    fs::write(folder.path().join("a.toml"), config).expect("written");
    for line in [
        "feed arbitrate a.pcap --out s3://firm/day",
        "feed split a.pcap --out gs://firm/day",
        "ledger import a.xdr --network-passphrase x --data-dir S3://firm/day",
        "store info file:///day",
        "s3://firm/day.pcap",
        "check a.toml",
    ] {
        let output = sluice_line(folder.path(), line);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.code() == Some(2) && all.contains("is a URL"), "{line}: {output:?}");
    }
    assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 1);
}

#[test]
fn a_lock_meets_those_of_earlier_releases_and_of_other_hosts() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let inner = folder.join(".sluice.lock");
    // An earlier release locks only the directory. From another host of NFS, only the lock of the file is visible.
    for path in [folder, &inner] {
        let lock = lock_exclusive(folder).expect("locks").expect("free");
        assert!(File::open(path).expect("opens").try_lock_shared().is_err());
        drop(lock);
        assert!(!inner.exists());

        fs::write(&inner, "").expect("written");
        assert!(!is_locked(folder).expect("answers"), "the file of a killed process is no lock");
        let other = File::open(path).expect("opens");
        other.try_lock().expect("free");
        assert!(is_locked(folder).expect("answers") && lock_exclusive(folder).expect("answers").is_none());
        other.unlock().expect("unlocks");
    }
}
