//! Keys of `/status` that only a captured interface has, so a run without root does not show them. `docs/reference/surface.txt` has
//! all others.

use std::sync::Arc;

use sluice::internal::capture::stats::{InterfaceMode, XdpQueue};
use sluice::internal::capture::status::CaptureStatus;
use sluice::internal::metrics::table::Source;

#[test]
fn a_captured_interface_keeps_its_keys() {
    let frames = || vec![XdpQueue { interface: "eth0".into(), queue: 3, counts: vec![("redirected", 9)] }];
    let mode = InterfaceMode { interface: "eth0".into(), ..InterfaceMode::default() };
    let (queues, sides, feeds) = (Vec::new(), Vec::new(), Vec::new());
    let status =
        CaptureStatus::new(queues, sides, feeds, Arc::default(), Box::new(frames), vec![mode], Box::new(Vec::new));
    let (name, value) = status.status();
    assert_eq!(name, "capture");
    let keys = |part: &str| -> Vec<String> { value[part][0].as_object().expect("an object").keys().cloned().collect() };
    assert_eq!(keys("interfaces"), ["chunk_bytes", "interface", "multi_buffer", "xdp", "zero_copy"]);
    assert_eq!(keys("xdp"), ["frames", "interface", "queue"]);
    assert_eq!(value["xdp"][0]["frames"]["redirected"], 9);
}
