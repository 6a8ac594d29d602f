//! A store on real file systems: one that stalls, btrfs, and a thin volume that loses writes.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use sluice::internal::sys::file;

use super::loop_disk::LoopDisk;
use crate::appliance::{Config, Publisher, Run, emitted, number, output, read_rows, workspace};
use crate::capture::job::SmallDisk;
use crate::support::command::text;
use crate::support::netns::{self, Raw, Veth, command};
use crate::support::skip;

#[test]
fn the_default_write_buffer_holds_200_000_messages_while_the_disk_stalls() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let Some(disk) = LoopDisk::ext4(&folder.path().join("store"), "128M") else { return };
        let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 200));

        let stall = disk.freeze();
        for burst in 1..=80 {
            (0..500).for_each(|_| sender.send(&publisher.frame(5)));
            run.until("the burst has arrived", |status| emitted(status) == burst * 2_500);
        }
        drop(stall);

        let store = &run.stop()["stores"][0];
        assert_eq!((number(store, "stored"), number(store, "lost")), (200_000, 0));
    });
}

#[test]
fn only_the_default_write_buffer_shrinks_where_memory_cannot_be_locked() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        for (store, blocks) in [("", " 16 blocks of"), ("blocks_in_flight = 256", " 256 blocks of")] {
            let config = Config { sides: vec![&veth.inside], store, ..Config::default() }.write(folder.path());
            let mut limited = Command::new("prlimit");
            limited.args("--memlock=65536 setpriv --inh-caps=-all --bounding-set=-ipc_lock,-sys_resource".split(' '));
            limited.args([env!("CARGO_BIN_EXE_sluice"), "run", config, "--explain"]).current_dir(folder.path());

            let plan = text(&limited.output().expect("util-linux is there").stdout);
            assert!(plan.contains(blocks), "{plan}");
        }
    });
}

#[test]
fn a_sealed_segment_keeps_no_reserved_space_on_btrfs() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let (image, store) = (folder.path().join("image"), folder.path().join("store"));
        File::create(&image).and_then(|image| image.set_len(1 << 30)).expect("a sparse file");
        let is_made = Command::new("mkfs.btrfs").arg(&image).output().is_ok_and(|made| made.status.success());
        if !is_made || !fs::read_to_string("/proc/filesystems").expect("readable").contains("btrfs") {
            return skip("it needs btrfs in the kernel, and btrfs-progs", false);
        }
        let Some(_disk) = LoopDisk::mount(&image, &store) else { return };
        let free_bytes = || {
            command("sync", &format!("--file-system {}", store.display()));
            file::space(&store).expect("mounted").available_bytes
        };
        let before = free_bytes();

        let config = Config { sides: vec![&veth.inside], store: "segment = \"128MiB\"", ..Config::default() };
        let run = Run::start(folder.path(), &config);
        Raw::sender(&veth.outside).send(&Publisher::new(7, 60).frame(10));
        run.until("they have arrived", |status| emitted(status) == 10);
        assert_eq!(run.stop()["stores"][0]["sealed_segments"], 1);

        let used_bytes = before.saturating_sub(free_bytes());
        assert!(used_bytes < 16 << 20, "ten messages take {used_bytes} bytes");
    });
}

/// Takes the space of the first segment's blocks out of the image, as on a thin volume. The file system keeps that of its metadata.
fn make_first_segment_thin(store: &Path, image: &Path) {
    let paths = fs::read_dir(store).expect("a store").map(|entry| entry.expect("an entry").path());
    let segment = paths.filter(|path| path.to_string_lossy().ends_with(".tri.partial")).min().expect("a segment");
    let map = Command::new("filefrag").args(["-e", "-b4096"]).arg(segment).output().expect("e2fsprogs is there");

    for line in text(&map.stdout).lines().filter(|line| line.contains("unwritten")) {
        // The number of the extent, its first and last sector in the file, and then those on the disk.
        let numbers = Vec::from_iter(line.split([':', '.', ' ']).filter_map(|word| word.parse::<u64>().ok()));
        let (offset, length) = (numbers[3] * 4096, (numbers[4] - numbers[3] + 1) * 4096);
        command("fallocate", &format!("--punch-hole --offset {offset} --length {length} {}", image.display()));
    }
}

#[test]
fn after_a_failed_sync_the_store_shows_what_the_disk_has() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let (directory, pool, store) = (folder.path(), folder.path().join("pool"), folder.path().join("store"));
        let (image, filler) = (pool.join("image"), pool.join("filler"));
        fs::create_dir(&pool).expect("writable");
        let _pool = SmallDisk::new(&pool, 65);
        command("mkfs.ext4", &format!("-q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 {} 64M", image.display()));
        command("fallocate", &format!("--length 64MiB {}", image.display()));
        let Some(disk) = LoopDisk::mount(&image, &store) else { return };

        let keys = "segment = \"4MiB\"\ndirect = false\nflush = \"50ms\"\nfsync = \"block\"";
        let run = Run::start(directory, &Config { sides: vec![&veth.inside], store: keys, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        let mut send_until = |counter: &str, count: u64| {
            sender.send(&publisher.frame(10));
            run.until(counter, |status| number(&status["stores"][0], counter) >= count);
        };
        send_until("syncs", 1);

        make_first_segment_thin(&store, &image);
        fs::write(&filler, vec![1; 8 << 20]).expect_err("the pool is full");
        send_until("failed_syncs", 1);
        fs::remove_file(&filler).expect("there");
        send_until("stored", 30);
        run.stop();

        let answers = || {
            let rows = text(&output(directory, &["store", "query", "store", "--format", "jsonl", "--partial"]).stdout);
            let messages: usize = read_rows(&rows).values().map(|bodies| bodies.len()).sum();
            (messages, output(directory, &["store", "coverage", "store"]).status.code())
        };
        assert_eq!(answers(), (20, Some(1)), "with the page cache");
        drop(disk);
        let _disk = LoopDisk::mount(&image, &store);
        assert_eq!(answers(), (20, Some(1)), "without it");
    });
}
