use sluice_base::units::Side;
use sluice_runtime::metrics::counter::counters;
use sluice_runtime::metrics::health_sign::{HealthReason, SignRule};
use sluice_runtime::runtime::link::{Doorbell, link};

use super::*;
use crate::stats::XdpQueue;

/// A feed whose side A comes by two queues of eth1, and side B by one of eth2.
fn capture() -> CaptureStatus {
    let queue = |(source, queue): (&str, u32)| QueueView {
        source: source.into(),
        queue,
        core: "rx".into(),
        frames: 0,
        counters: counters().1,
        faults: Arc::default(),
    };
    let side = |(side, queue)| SideView { feed: "deep".into(), side, queue, counters: counters().1 };
    let doorbell = Doorbell::new().expect("an eventfd");
    let feed = FeedView {
        name: "deep".into(),
        sides: vec!["A".into(), "B".into()],
        core: "rx".into(),
        store: None,
        publish: None,
        from_files: false,
        hours: None,
        counters: counters().1,
        desk: Arc::default(),
        losses: Mutex::new(link(1, &doorbell).1),
        copy_frames: 0,
    };
    CaptureStatus::new(
        [("eth1", 0), ("eth1", 1), ("eth2", 0)].map(queue).into(),
        [(Side::A, 0), (Side::A, 1), (Side::B, 2)].map(side).into(),
        vec![feed],
        Arc::default(),
        Box::new(Vec::new),
        Vec::new(),
        Box::new(Vec::new),
    )
}

#[test]
fn what_a_nic_missed_is_shown_with_its_sides_only() {
    let capture = capture();
    let links = Arc::new(Links::new(["eth1", "eth2"].map(|interface| (interface.to_string(), true))));
    capture.set_links(links.clone());
    // The NIC's own counter: its first value is from before the capture.
    for (interface, total) in [("eth1", 1_000), ("eth2", 7), ("eth1", 51_000), ("eth2", 7)] {
        links.set_missed(interface, total);
    }
    let missed: Vec<i64> = capture.quality().0[0].sides.iter().map(|side| side.terms.nic_missed).collect();
    assert_eq!(missed, [50_000, 0], "eth1 is counted once, not for each queue");
}

#[test]
fn each_loss_behind_the_arbiter_is_listed_and_unhealthy() {
    use ArbiterCounter::{LostCopyPool, LostLinkFull, LostMarks, LostRaw, PublishRefused};
    for counter in [LostLinkFull, LostCopyPool, LostRaw, LostMarks, PublishRefused] {
        let mut capture = capture();
        let (mut writer, reader) = counters();
        capture.feeds[0].counters = reader;
        writer.add(counter, 7);
        let failed = capture.list_losses(&[]).into_iter().filter(|loss| loss.kind.effect() == loss::Effect::Failed);
        assert_eq!(failed.map(|loss| loss.count).sum::<u64>(), 7);
        let mut signs = Vec::new();
        capture.health(0, &mut signs);
        assert_eq!((signs[0].reason, signs[0].shape), (HealthReason::MessagesLost, SignRule::Grows(7)));
    }
}

#[test]
fn much_damage_is_one_short_line() {
    let lines = Vec::from_iter((0..5).map(|at| format!("day.pcap: offset {at}: cut")));
    let line = losses::of_damage(&lines).expect("a loss").line();
    assert!(line.ends_with("offset 2: cut; and 2 more (see damage in the status)"), "{line}");
}

/// veth has none of these counters, and sluice ends soon after a frame without a socket.
#[test]
fn the_drops_of_a_nic_a_program_and_a_link_are_losses_of_this_host() {
    let mut capture = capture();
    let (mut writer, reader) = counters();
    capture.queues[1].counters = reader;
    let counts = vec![("redirected", 900), ("passed", 80), ("no_socket", 3)];
    capture.xdp = Box::new(move || vec![XdpQueue { interface: "eth2".into(), queue: 4, counts: counts.clone() }]);
    writer.add(QueueCounter::LinkFull, 4);
    writer.add(QueueCounter::RawLinkFull, 1);
    let links = Arc::new(Links::new(["eth1", "eth2"].map(|interface| (interface.to_string(), true))));
    capture.set_links(links.clone());
    for (missed, too_long) in [(1_000, 50), (1_001, 52)] {
        links.set_missed("eth1", missed);
        links.set_bad_frames("eth1", too_long, too_long);
    }
    let losses = capture.host_losses();
    let begin = [
        "1 frame on eth1 (nic_missed): the NIC had no buffer: ",
        "2 frames on eth1 (too_long): the NIC dropped frames that are longer than its MTU: raise the MTU (ip link set eth1 ",
        "3 frames on eth2 queue 4 (no_socket): the queue has no socket",
        "5 frames on eth1 queue 1 (link_full): the link to the arbiter was full: ",
    ];
    let mut signs = Vec::new();
    capture.health(0, &mut signs);
    signs.retain(|sign| sign.reason == HealthReason::FramesLost);
    assert_eq!((losses.len(), signs.len()), (begin.len(), begin.len()), "{losses:?}");
    for ((loss, sign), begin) in losses.iter().zip(&signs).zip(begin) {
        assert!(loss.line().starts_with(begin) && loss.feeds == ["deep"], "{loss:?}");
        assert!(sign.what.contains(&loss.cause) && Some(sign.shape) == loss.frames.map(SignRule::Grows), "{sign:?}");
    }
}
