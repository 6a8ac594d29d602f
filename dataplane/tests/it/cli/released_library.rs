//! Names and signatures of the released library that sluice itself does not need in this form.

use sluice::capture::metrics;
use sluice::cli::{feed, findings, here, top_view};
use sluice::config::{Config, FeedProtocol};
use sluice::ledger::stats::{FanoutCounter, Shown, SourceCounter};
use sluice::ring::stats::ServeCounter;
use sluice::sys::uring::CoreRing;
use sluice::sys::xsk::XskQueue;
use sluice::sys::{bpf, cpu, ethtool, packet_tx, process};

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
