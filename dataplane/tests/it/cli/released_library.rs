//! Names and signatures of the released library that sluice itself does not need in this form.

use sluice::capture::metrics;
use sluice::cli::{feed, findings, here, top_view};
use sluice::config::{Config, FeedProtocol};
use sluice::ledger::stats::{FanoutCounter, Shown, SourceCounter};
use sluice::ring::stats::ServeCounter;
use sluice::sys::uring::CoreRing;
use sluice::sys::xsk::XskQueue;
use sluice::sys::{bpf, cpu, ethtool, packet_tx, process};

use crate::support;

#[test]
fn released_names_compile() {
    fn shared<T: Sync>() {}
    shared::<process::PipeReader>();
    shared::<sluice::ring::publish::FeedPublisher>();
    let _: fn(&Config) -> findings::Checked = findings::look;
    let _: fn(&Config, &[usize]) -> here::Seen = here::look;
    let _: fn(&serde_json::Value) -> top_view::Line = top_view::head;
    let _: fn(&mut XskQueue) = |queue| queue.recycle_batch([]);
    let _ = (XskQueue::area_id, XskQueue::frames_at_home, cpu::steal_ticks, packet_tx::PacketSender::bypasses_queueing);
    let _ = (CoreRing::knows_truncate, CoreRing::truncate, CoreRing::poll_events, CoreRing::poll_remove);
    let _ = (metrics::feed, metrics::program, metrics::queue, metrics::side, metrics::stream, metrics::unattributed);
    let _ = (feed::live::Seen::Quiet, ethtool::FlowRule::default(), bpf::BpfError::NoLink { interface: "lo".into() });
    assert!(sluice::capture::queue_worker::parse_segment(FeedProtocol::MoldUdp64, &[0; 20]).is_ok());
    assert!(sluice::capture::replay::Image::load("", FeedProtocol::IexTp).is_err());
    assert!(sluice::store::plan::StoreDesk::default().told.is_empty());
    assert_eq!(feed::replay::protocol("iex-tp"), Ok(FeedProtocol::IexTp));
}

#[test]
fn counters_have_their_released_tables() {
    let Shown { counter, metric, key, counts, .. } = SourceCounter::ALL[0];
    assert_eq!(
        (counter, metric, key, counts),
        (SourceCounter::Ledgers, "sluice_ledger_source_ledgers", "ledgers", true)
    );
    assert!(SourceCounter::ALL.iter().any(|row| row.key == "open" && !row.counts));
    assert!(FanoutCounter::ALL.iter().any(|row| matches!(row.label, [("reason", _)])));
    assert!(ServeCounter::ALL.iter().any(|row| matches!(row, (ServeCounter::Ended, "", _, "ended"))));
}

/// `use Old::Variant` does not compile if `Old` is a type alias.
#[test]
fn variants_are_imported_by_the_released_names_of_their_enums() {
    use clap::ValueEnum;
    use sluice::capture::stats::RawReason::Unmatched;
    use sluice::cli::feed::decode::Transport::MoldUdp64;
    use sluice::cli::feed::generate::Protocol::Tops;
    use sluice::cli::ledger::bench::ModeArg::LocalTap;
    use sluice::cli::ring::stress::Between::{Reader, Source};
    use sluice::cli::ring::stress::How::Multicast;
    use sluice::doctor::host::Unread::Denied;
    use sluice::ledger::place::Place::Directory;
    use sluice::ledger::place::PlaceError::Url;
    use sluice::ring::stress::report::Verdict::Whole;
    use sluice::sync::health::Shape::Holds;

    let _ = (Unmatched, Reader, Source, Denied, Directory, Url, Whole, Holds);
    assert_eq!(ValueEnum::from_str("moldudp64", false), Ok(MoldUdp64));
    assert_eq!(ValueEnum::from_str("tops", false), Ok(Tops));
    assert_eq!(ValueEnum::from_str("localtap", false), Ok(LocalTap));
    assert_eq!(ValueEnum::from_str("multicast", false), Ok(Multicast));
}

#[test]
fn released_groups_of_flags_work_in_another_program() {
    use clap::Parser;
    use sluice::cli::ledger::serve::{AccessArgs, ChunkArgs, KeepArgs, SourceArgs};
    use sluice::config::{Bytes, Compress, LedgerServe};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        keep: KeepArgs,
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        chunks: ChunkArgs,
        #[command(flatten)]
        access: AccessArgs,
    }

    let line = "own --retention 7 --reset --renumber=false --history-archive-urls a,b --chunk-size 4KiB --compress \
                --compress-level -3 --insecure=T --drain 2s";
    let Line { keep, source, chunks, access } = Line::try_parse_from(line.split(' ')).expect("parses");
    assert_eq!((keep.retention, keep.reset, keep.segment_bytes), (7, true, LedgerServe::default().segment_bytes));
    assert_eq!((source.renumber, source.synthetic_compressible), (Some(false), false));
    assert_eq!(source.history_archive_urls, ["a", "b"]);
    assert_eq!((chunks.chunk_size, chunks.compress, chunks.compress_level), (Bytes(4_096), Compress::Always, -3));
    assert_eq!((access.insecure, access.drain.0.as_secs(), access.cert), (true, 2, None));
}

#[test]
fn the_version_names_the_commit() {
    let version = support::command::text(&support::command::sluice(&["--version"]).stdout);
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let head = std::process::Command::new("git").current_dir(&root).args(["rev-parse", "--short=8", "HEAD"]).output();
    let head = head.ok().filter(|head| head.status.success() && root.join(".git").exists());
    let commit = head.map_or("unknown".into(), |head| support::command::text(&head.stdout));
    let expected = format!("sluice {} (commit {})\n", env!("CARGO_PKG_VERSION"), commit.trim());
    assert_eq!(version.replace(", modified", ""), expected);
}

/// `cargo install --git` does not read .cargo/config.toml, so the settings must come from the program's own source.
#[test]
fn the_allocator_gets_its_settings_from_the_program() {
    let mut command = support::command::command_in(std::path::Path::new("."), &["--version"]);
    let output = support::Process::run(command.env("MALLOC_CONF", "confirm_conf:true"));
    let log = support::command::text(&output.stderr);
    assert!(log.contains("the global variable malloc_conf): \"thp:always,"), "{log}");
    assert!(log.contains("Set conf value: narenas:1"), "{log}");
}
