//! The compressor's thread with the parts of a store, and with an import.

use sluice::internal::config::Idle;
use sluice::internal::feed::arbiter::output::StoreItem;
use sluice::internal::runtime::launch::{CorePlan, launch};
use sluice::internal::runtime::link::{Doorbell, link};
use sluice::internal::store::StampSource;
use sluice::internal::store::plan::parts::open_store;
use sluice::internal::store::plan::{StoreParts, start_compressor};
use sluice::internal::sys::process::cpu;
use sluice::internal::sys::xdp::frame::{Areas, FramePool};
use sluice::internal::units::{AreaId, Side};

use crate::support::command::sluice_line;
use crate::support::control;
use crate::support::pipeline::number;
use crate::support::wait::{BOUND, wait};

#[test]
fn parts_share_a_thread_for_each_cpu_and_each_gets_its_own_blocks_back() {
    const FRAMES: u32 = 100;
    let folder = tempfile::tempdir().expect("a folder");
    let keys = "direct = false\nsegment = \"8MiB\"\nblock = \"128KiB\"\nflush = \"10ms\"\nzstd = 1";
    let text = format!("[[store]]\nname = \"s\"\npath = {:?}\n{keys}", folder.path().join("store"));
    let store = sluice::internal::config::parse(&text).expect("a configuration").stores.remove(0);
    let doorbells = [(); 3].map(|()| Doorbell::new().expect("an eventfd"));
    let mut writers = Vec::new();
    for (part, doorbell) in doorbells.iter().enumerate() {
        let (mut to_store, input) = link(FRAMES as usize, doorbell);
        let mut pool = FramePool::new(AreaId(0), FRAMES, 8_192);
        let areas = Areas::new(1);
        areas.set(AreaId(0), pool.area());
        while let Some(frame) = pool.take() {
            let token = frame.into_token(6_000 + part, 1);
            to_store.put(StoreItem::Frame { token, side: Side::A, messages: None, raw: true });
        }
        let parts = StoreParts {
            settings: store.part(part),
            stamp_source: StampSource::Software,
            inputs: vec![input],
            feeds: vec!["f".into()],
            streams_max: 4,
            returns: vec![Some(link(FRAMES as usize, doorbell).0)],
            areas,
            doorbell: doorbell.clone(),
        };
        writers.push((parts, Vec::new()));
    }
    let (mut workers, views) = open_store(&store, writers, None, |_| Ok(Vec::new())).expect("a store");
    start_compressor(&mut workers, cpu::allowed()).expect("the threads");
    // Other tests of this process can have such threads too.
    let tasks = std::fs::read_dir("/proc/self/task").expect("the threads").flatten();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
    assert!(names.filter(|name| name.trim() == "store-zstd").count() >= cpu::allowed().len().min(workers.len()));
    let cores = workers.into_iter().zip(doorbells).map(|(worker, doorbell)| CorePlan {
        name: "part".into(),
        cpu: None,
        idle: Idle::Park,
        io_cpus: Vec::new(),
        doorbell,
        workers: vec![Box::new(worker)],
    });
    let launched = launch(cores.collect()).expect("the cores start");
    launched.go();
    wait("all frames are written", || views.iter().all(|view| view.stored() == u64::from(FRAMES)));
    launched.stop(BOUND).expect("the cores drain");
    for status in views.iter().map(|view| view.status()) {
        let count = |key: &str| number(&status[key]);
        assert!(count("compressed_blocks") > 0 && count("written_bytes") < 6_000 * u64::from(FRAMES), "{status}");
        assert_eq!(count("compressed_blocks") + count("uncompressed_blocks"), count("written_blocks"));
    }
    let verified = sluice_line(folder.path(), "store verify store");
    assert!(verified.status.success(), "{verified:?}");
}

#[test]
#[ignore = "slow"]
fn an_import_on_one_core_waits_for_a_slow_compressor() {
    let folder = tempfile::tempdir().expect("a folder");
    let text = format!(
        r#"core = [{{ name = "c", cpu = {} }}]
        feed = [{{ name = "f", protocol = "iex-tp", core = "c", store = "s", side = [{{ name = "A", source = "file", file = "a.pcap", core = "c" }}] }}]
        store = [{{ name = "s", path = "store", core = "c", segment = "8MiB", block = "128KiB", blocks_in_flight = 4, zstd = 15 }}]
        "#,
        cpu::allowed()[0]
    );
    std::fs::write(folder.path().join("site.toml"), text + &control("listen = '127.0.0.1:0'")).expect("written");
    for line in [
        "feed generate --protocol deep --messages 12000 --out a.pcap",
        "run site.toml --report report.json",
        "store verify store",
    ] {
        let output = sluice_line(folder.path(), line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let report = std::fs::read(folder.path().join("report.json")).expect("written");
    let store = &serde_json::from_slice::<serde_json::Value>(&report).expect("JSON")["stores"][0];
    assert!(number(&store["compressed_blocks"]) > 4 && store["uncompressed_blocks"] == 0, "{store}");
    assert_eq!(store["stored"], 12_000);
}
