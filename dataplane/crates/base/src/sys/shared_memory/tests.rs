//! Tests of shared memory.

use std::sync::atomic::Ordering;

use super::*;

fn path(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("sluice-shm-{name}-{}", std::process::id()))
}

struct Removed(PathBuf);

impl Drop for Removed {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

const MAGIC: u64 = 0x1234_5678_9abc_def0;
const WRITABLE: MapOptions = MapOptions { writable: true, prefault: true, huge_pages: false, numa_node: None };

#[test]
fn a_file_has_one_creator_and_a_new_one_a_new_inode() {
    let path = Removed(path("creator"));
    let first = RingFile::create(&path.0, 8192, 0o600, MAGIC).expect("created");
    assert!(matches!(RingFile::create(&path.0, 8192, 0o600, MAGIC), Err(ShmError::InUse(_))));
    let watcher = RingFile::open(&path.0, false).expect("opened");
    assert!(!watcher.creator_is_gone());
    assert_eq!(watcher.path_now(), PathState::Same);
    let mapping = watcher.map(&MapOptions { prefault: true, ..MapOptions::default() }).expect("mapped");
    first.map(&WRITABLE).expect("mapped").words(8, 1)[0].store(7, Ordering::Relaxed);
    assert_eq!(mapping.read_words(0, 1024)[1].load(Ordering::Relaxed), 7);
    let outlives = first.map(&WRITABLE).expect("mapped");
    first.release();
    assert!(watcher.creator_is_gone());
    drop((first, outlives));
    assert!(watcher.creator_is_gone());
    let second = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("created in its place");
    assert_ne!(second.inode(), watcher.inode());
    assert_eq!(watcher.path_now(), PathState::Replaced);
    assert_eq!(mapping.read_words(8, 1)[0].load(Ordering::Relaxed), 7, "the old one stays whole");
    second.unlink();
    assert_eq!(second.path_now(), PathState::Gone);
    assert!(RingFile::adopt(&path.0).expect("nothing there").is_none());
}

#[test]
fn what_is_no_ring_is_left_alone() {
    let path = Removed(path("foreign"));
    let mut image = vec![0; 1 << 20];
    image[40_000..].fill(7);
    for bytes in
        [&b"a text"[..], &b"a longer text than a header has"[..], &image, &[0, 0, 0, 0, 0, 0, 0, 0, 1].repeat(99)]
    {
        std::fs::write(&path.0, bytes).expect("a writable folder");
        assert!(RingFile::is_refused(&path.0, MAGIC));
        let error = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect_err("no ring");
        assert!(matches!(error, ShmError::NoRing(_)), "{error}");
        assert_eq!(std::fs::read(&path.0).expect("there"), bytes);
    }
    let mut unfinished = vec![0; 8 << 10];
    unfinished[8..128].fill(3);
    unfinished[4096..4112].fill(3);
    for bytes in [Vec::new(), vec![0; 5], unfinished, [&MAGIC.to_ne_bytes()[..], b"anything"].concat()] {
        std::fs::write(&path.0, &bytes).expect("a writable folder");
        assert!(!RingFile::is_refused(&path.0, MAGIC));
        RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("replaced").unlink();
    }
    assert!(RingFile::is_refused(Path::new("/dev/shm"), MAGIC));
    assert!(RingFile::is_refused(Path::new("/dev/null"), MAGIC));
    assert!(!RingFile::is_refused(&path.0, MAGIC), "nothing is there");
}

#[test]
fn what_stands_there_is_replaced_even_if_it_is_empty() {
    use std::os::unix::fs::PermissionsExt;
    let path = Removed(path("stray"));
    let stray = File::create(&path.0).expect("a writable folder");
    std::fs::set_permissions(&path.0, std::fs::Permissions::from_mode(0o666)).expect("ours");
    let ring = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("replaces it");
    let mode = std::fs::metadata(&path.0).expect("there").mode();
    assert_eq!(mode & 0o777, 0o600, "not the stray one's");
    assert_ne!(stray.metadata().expect("open").ino(), ring.inode().1);
    drop(ring);
    RingFile::create(&path.0, u64::MAX, 0o600, MAGIC).expect_err("no file is that long");
    assert!(!path.0.exists(), "what did not become a ring does not stay");
}

#[test]
fn nobody_waits_at_a_pipe() {
    let path = Removed(path("pipe"));
    let name = std::ffi::CString::new(path.0.to_str().expect("text")).expect("no zero");
    // SAFETY: `name` ends with a zero and lives for the duration of the call.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
    for error in [
        RingFile::open(&path.0, false).expect_err("no file"),
        RingFile::open(&path.0, true).expect_err("no file"),
        RingFile::adopt(&path.0).expect_err("no file"),
        RingFile::create(&path.0, 4096, 0o600, MAGIC).expect_err("no file"),
    ] {
        assert!(error.to_string().contains("not a regular file"), "{error}");
    }
}

#[test]
fn a_file_is_adopted_as_it_is() {
    let path = Removed(path("adopt"));
    let first = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("created");
    assert!(matches!(RingFile::adopt(&path.0), Err(ShmError::InUse(_))));
    let inode = first.inode();
    drop(first);
    let adopted = RingFile::adopt(&path.0).expect("free").expect("there");
    assert_eq!((adopted.inode(), adopted.bytes()), (inode, 4096));
}

#[test]
fn byte_locks_tell_who_lives() {
    let path = Removed(path("bytes"));
    let creator = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("created");
    let reader = RingFile::open(&path.0, true).expect("opened");
    assert!(reader.lock_bytes(128, 64));
    assert_eq!(creator.bytes_are_locked(128, 64), Some(true));
    assert_eq!(creator.bytes_are_locked(192, 64), Some(false));
    assert!(!creator.lock_bytes(128, 64));
    drop(reader);
    assert_eq!(creator.bytes_are_locked(128, 64), Some(false));
}

#[test]
fn what_the_host_cannot_give_is_said() {
    let path = Removed(path("numa"));
    let file = RingFile::create(&path.0, 4096, 0o600, MAGIC).expect("created");
    let error = file.map(&MapOptions { numa_node: Some(1000), ..WRITABLE }).expect_err("no host has it");
    assert!(error.to_string().contains("NUMA node 1000"), "{error}");
    let error = file.map(&MapOptions { huge_pages: true, ..WRITABLE }).expect_err("too small");
    assert!(error.to_string().contains("no huge pages"), "{error}");
    assert!(RingFile::open(Path::new("/nowhere/x"), false).expect_err("missing").to_string().contains("/nowhere/x"));
}

#[test]
fn processes_are_known_by_number_and_start() {
    let own = std::process::id();
    assert!(process_exists(own) && !process_exists(0) && !process_exists(u32::MAX));
    let started = process_started(own).expect("there is a /proc");
    assert!(started > 0 && started <= ticks_since_boot() + 1);
    assert_ne!(crate::sys::random::nonzero().expect("random"), crate::sys::random::nonzero().expect("random"));
}

#[test]
fn rows_are_found_with_a_mask() {
    let memory = Mapping::anonymous(16 + 4 * 24);
    let (rows, words) = (memory.rows(16, 4, 3), memory.words(16, 12));
    (0..12u32).for_each(|index| words[index as usize].store(u64::from(index), Ordering::Relaxed));
    for (number, first) in [(0, 0), (3, 9), (4, 0), (6, 6), (u64::MAX, 9)] {
        assert_eq!((rows.row(number)[0].load(Ordering::Relaxed), rows.row(number).len()), (first, 3));
        assert_eq!(memory.read_rows(16, 4, 3).row(number)[0].load(Ordering::Relaxed), first);
    }
    assert!(std::panic::catch_unwind(|| memory.rows(24, 4, 3)).is_err());
}

#[test]
#[should_panic(expected = "inside the mapping")]
fn nothing_outside_is_given_out() {
    Mapping::anonymous(64).words(0, 9);
}
