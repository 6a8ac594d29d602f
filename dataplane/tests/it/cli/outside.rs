//! Programs outside of the workspace that use one feature of the library each, as its users do. They must still compile.
//!
//! They are only checked. What these functions do is shown by the other tests, which call them in this process.

use crate::ring::outside::build;

/// Reads a capture, finds its gaps, and keeps the frames in a store.
const CAPTURE: &str = r#"
use std::path::Path;

use sluice::capture::source::file::FileSource;
use sluice::feed::gap::{GapScanner, GapSettings};
use sluice::store::{Reader, RecordMeta, Select, Step, SyncSettings, SyncStore};
use sluice::units::{Side, StreamId};
use sluice::wire::{iextp, packet};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut source = FileSource::open("session.pcapng")?;
    let mut scanner = GapScanner::new(GapSettings::default());
    let mut store = SyncStore::create(Path::new("store"), SyncSettings::default())?;
    while let Some(frame) = source.next()? {
        let Ok(datagram) = packet::udp(frame.data, frame.link) else { continue };
        let Ok(segment) = iextp::parse(datagram.payload) else { continue };
        scanner.on_segment(&segment, frame.capture_ns);
        store.stream_begin(StreamId(0), &segment.session, 0);
        store.append(&RecordMeta::message(StreamId(0), Side(0), segment.first, frame.capture_ns), datagram.payload)?;
    }
    scanner.finish();
    println!("{} messages are missing", scanner.streams().iter().map(|stream| stream.lost()).sum::<u64>());
    println!("{} losses", store.close()?.losses.len());
    let mut reader = Reader::open(Path::new("store"))?;
    let mut query = reader.query(Select::All);
    while let Some(step) = query.step()? {
        match step {
            Step::Record(found) => println!("{} {}", found.arrival, found.body.len()),
            Step::Damage(damage) => println!("{}", damage.what),
        }
    }
    Ok(())
}
"#;

/// Serves a ring and keeps a copy of it, both on the caller's thread; the producer sends its datagrams itself.
const MIRROR: &str = r#"
use std::path::Path;
use std::time::Duration;

use sluice::config::{Mirror as MirrorConfig, MirrorStart, Serve};
use sluice::ring::step::{Mirror, Server};
use sluice::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (ring, copy) = (Path::new("/dev/shm/ticks"), Path::new("/dev/shm/copy"));
    let producer = RingProducer::<[u64; 7]>::create(ring, &RingSettings::default())?;
    let mut settings = Serve::new("ticks", "", ring.into(), "127.0.0.1:0".parse()?);
    settings.udp = Some(7403);
    let mut server = Server::new(&settings)?;
    server.step()?;
    let mut producer = producer.with_sender(server.inline()?.ok_or("no datagrams")?);
    let mut settings = MirrorConfig::new("copy", "", server.address().to_string(), copy.into());
    settings.from = MirrorStart::Oldest;
    settings.unicast = true;
    let mut mirror = Mirror::new(&settings)?;
    while mirror.status().next < 10 {
        producer.push(&[5; 7]);
        server.step()?;
        mirror.step()?;
        mirror.wait(Duration::from_millis(1))?;
    }
    println!("{:?} {:?}", server.counters(), mirror.counters());
    let mut reader = RingConsumer::<[u64; 7]>::open(copy, StartAt::Oldest, &ConsumerSettings::default())?;
    println!("{:?}", reader.try_recv());
    Ok(())
}
"#;

/// Serves generated ledgers from a thread, and follows them.
const LEDGER: &str = r#"
use std::collections::BTreeMap;
use std::time::Duration;

use sluice::config::{Config, Idle, LedgerServe};
use sluice::ledger::codec::{Choice, Pace, Policy, Situation};
use sluice::ledger::follow::{FollowSettings, Follower};
use sluice::ledger::plan::plan;
use sluice::ledger::query::Range;
use sluice::runtime::launch::{CorePlan, launch};
use sluice::runtime::link::Doorbell;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut config = Config::default();
    config.ledger.serve = Some(LedgerServe { core: "all".into(), ..LedgerServe::default() });
    let doorbell = Doorbell::new()?;
    let planned = plan(&config, &BTreeMap::from([("all".to_string(), doorbell.clone())]))?.ok_or("no server")?;
    let workers = planned.workers.into_iter().map(|(_core, worker)| worker).collect();
    let core = CorePlan { name: "all".into(), cpu: None, idle: Idle::Park, io_cpus: Vec::new(), doorbell, workers };
    let launched = launch(vec![core])?;
    launched.go();
    let mut follower = Follower::new("ws://127.0.0.1:8462", Range::new(1, Some(2))?, FollowSettings::default())?;
    while let Some(received) = follower.next()? {
        println!("{} {}", received.ledger.sequence, received.ledger.bytes.len());
    }
    launched.stop(Duration::from_secs(10)).map_err(|late| late.join(", "))?;
    let situation = Situation {
        waiting_bytes: 0,
        carried_bytes: 0,
        ready_bytes: 0,
        chunk_bytes: 262_144,
        left_bytes: None,
        holds_up: false,
        slack: false,
    };
    match Pace::new(Policy::Auto, 1).choose(&situation) {
        Choice::Raw | Choice::Fallback => println!("raw"),
        Choice::Level(level) => println!("level {level}"),
    }
    Ok(())
}
"#;

/// Counts the frames of an interface.
#[cfg(feature = "libpcap")]
const LIBPCAP: &str = r#"
use sluice::capture::source::live::{LiveSettings, LiveSource};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = LiveSettings { filter: "udp".into(), ..LiveSettings::default() };
    let mut source = LiveSource::open("lo", &settings)?;
    if let Some(frame) = source.next()? {
        println!("{} {}", frame.capture_ns, frame.data.len());
    }
    println!("{:?} {:?}", source.link(), source.counts()?);
    Ok(())
}
"#;

#[test]
#[ignore = "builds the library again: cargo xtask verify outside"]
fn cargo_builds_an_outside_program_of_each_feature() {
    let programs = [
        ("capture", CAPTURE),
        ("mirror", MIRROR),
        ("ledger", LEDGER),
        // Only a host that has built this test with libpcap has what it needs.
        #[cfg(feature = "libpcap")]
        ("libpcap", LIBPCAP),
    ];
    for (feature, program) in programs {
        if build(feature, program, &["check"]).is_none() {
            return;
        }
    }
}
