use super::*;
use crate::sys::net::ethtool::XdpFeatures;
use crate::sys::xdp::drivers::DRIVERS;

const AUTO: FrameRequest = FrameRequest {
    frame_bytes: None,
    multi_buffer: None,
    zero_copy_off: false,
    zero_copy_required: false,
    generic: false,
};
const SMALL: FrameRequest = FrameRequest { frame_bytes: Some(2048), ..AUTO };
/// The report of igb in Linux 7.3.
const ZERO_COPY: XdpFeatures =
    XdpFeatures { native: true, zero_copy: true, multi_buffer: false, zero_copy_buffers_max: 1 };

fn driver(name: &str) -> DriverFacts {
    DriverFacts { name: name.into(), kernel_has_multi_buffer: Some(true), ..DriverFacts::default() }
}

fn chosen(request: FrameRequest, driver: &DriverFacts, mtu: u32) -> Result<(u32, bool), String> {
    let choice = request.choose(driver, mtu).map_err(|refusal| refusal.what("eth1"))?;
    Ok((choice.frame_bytes, choice.multi_buffer))
}

#[test]
fn frames_follow_the_mtu() {
    for (mtu, frame_bytes, multi_buffer, expected) in [
        (1500, None, None, Some((2048, false))),
        (1754, None, None, Some((2048, false))),
        (1755, None, None, Some((4096, false))),
        (3000, None, None, Some((4096, false))),
        (3498, None, None, Some((4096, false))),
        (3499, None, None, Some((4096, true))),
        (9000, None, None, Some((4096, true))),
        (1500, Some(4096), None, Some((4096, false))),
        (1500, None, Some(true), Some((4096, true))),
        (1500, Some(2048), Some(true), Some((2048, true))),
        (3000, Some(2048), None, None),
        (3000, Some(2048), Some(false), None),
        (3000, Some(2048), Some(true), Some((2048, true))),
        (9000, None, Some(false), None),
        (9000, Some(4096), Some(false), None),
        (9000, Some(4096), None, Some((4096, true))),
        (65535, None, None, Some((4096, true))),
        (65535, Some(2048), Some(true), None),
        (u32::MAX, None, None, None),
    ] {
        let request = FrameRequest { frame_bytes, multi_buffer, ..AUTO };
        assert_eq!(chosen(request, &driver("veth"), mtu).ok(), expected, "MTU {mtu}, {request:?}");
    }
}

#[test]
fn only_a_driver_that_is_known_to_be_safe_gets_small_chunks() {
    for name in ["igb", "igc", "ixgbe", "idpf", "e1000e", "unknown", ""] {
        assert_eq!(chosen(AUTO, &driver(name), 1500), Ok((4096, false)), "{name}");
        assert_eq!(chosen(FrameRequest { zero_copy_off: true, ..AUTO }, &driver(name), 1500), Ok((2048, false)));
    }
    for name in ["ice", "i40e", "mlx5_core", "virtio_net", "ena", "bnxt_en", "sfc", "vmxnet3", "veth"] {
        assert_eq!(chosen(AUTO, &driver(name), 1500), Ok((2048, false)), "{name}");
        assert_eq!(chosen(AUTO, &DriverFacts { out_of_tree: true, ..driver(name) }, 1500), Ok((4096, false)));
    }
    let only_copies = DriverFacts { features: Some(XdpFeatures { zero_copy: false, ..ZERO_COPY }), ..driver("tun") };
    assert_eq!(chosen(AUTO, &only_copies, 1500), Ok((2048, false)));
    let with_later_zero_copy = DriverFacts { features: Some(ZERO_COPY), ..driver("bnxt_en") };
    assert_eq!(chosen(AUTO, &with_later_zero_copy, 1500), Ok((4096, false)));
}

#[test]
fn the_longest_frame_and_a_timestamp_fit_the_buffer_of_a_nic_that_rounds_down() {
    // The MTU up to which the driver accepts the program, and the bytes of its timestamp and of the tags that it lets in.
    for (name, accepted, extra) in [("igb", 3046, 16 + 8), ("igc", 1500, 16 + 8), ("ixgbe", 3050, 8 + 4)] {
        let driver = DriverFacts { timestamps: true, ..driver(name) };
        for mtu in 68..=accepted {
            match chosen(AUTO, &driver, mtu) {
                Ok((chunk, _)) => assert!(mtu + 14 + extra <= (chunk - 256) / 1024 * 1024, "{name}, MTU {mtu}"),
                Err(_) => assert!(mtu + 14 + extra > 3072, "{name}: MTU {mtu} is refused, but fits"),
            }
        }
    }
}

#[test]
fn a_driver_with_a_lower_limit_gets_several_buffers_above_it() {
    for (name, limit) in [("ice", 3046), ("i40e", 3046), ("virtio_net", 3474), ("mlx5_core", 3498)] {
        let around = [limit, limit + 1].map(|mtu| chosen(AUTO, &driver(name), mtu));
        assert_eq!(around, [Ok((4096, false)), Ok((4096, true))], "{name}");
    }
    // These refuse the program, and the generic path needs only one buffer.
    for (name, kernel_has_multi_buffer) in [("ice", Some(false)), ("igb", Some(true))] {
        assert_eq!(chosen(AUTO, &DriverFacts { kernel_has_multi_buffer, ..driver(name) }, 3200), Ok((4096, false)));
    }
}

#[test]
fn a_refusal_names_the_limit_and_a_key_or_an_mtu() {
    let old = |name| DriverFacts { kernel_has_multi_buffer: Some(false), ..driver(name) };
    let required = FrameRequest { zero_copy_required: true, ..AUTO };
    let single = |name| DriverFacts { features: Some(ZERO_COPY), ..driver(name) };
    for (request, driver, mtu, expected) in [
        (
            SMALL,
            driver("ice"),
            3000,
            "frame_bytes = 2048 is enough up to MTU 1754, but the MTU is 3000: set frame_bytes = 4096, or remove the setting",
        ),
        (
            SMALL,
            driver("igb"),
            1500,
            "with frame_bytes = 2048 and zero-copy, driver igb can lose every frame above 1024 bytes (igb_setup_srrctl): \
             set frame_bytes = 4096, or remove the setting",
        ),
        (
            required,
            single("igb"),
            9000,
            "driver igb has zero-copy only up to MTU 3034, but the MTU is 9000: run \"ip link set dev eth1 mtu 3034\"",
        ),
        (required, single("virtio_net"), 9000, "only up to MTU 3474, but the MTU is 9000"),
        (AUTO, old("i40e"), 9000, "from 6.6): run \"ip link set dev eth1 mtu 3046\""),
        (AUTO, old("virtio_net"), 3498, "drops the longest frames: run \"ip link set dev eth1 mtu 3474\""),
        (AUTO, DriverFacts { timestamps: true, ..driver("igb") }, 3046, "timestamps are on: run"),
    ] {
        let message = chosen(request, &driver, mtu).expect_err(expected);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn settings_that_avoid_the_driver_are_not_refused() {
    assert_eq!(chosen(FrameRequest { zero_copy_off: true, ..SMALL }, &driver("igb"), 1500), Ok((2048, false)));
    assert_eq!(chosen(AUTO, &DriverFacts { features: Some(ZERO_COPY), ..driver("igb") }, 9000), Ok((4096, true)));
    let stamping = DriverFacts { timestamps: true, ..driver("igb") };
    assert_eq!(chosen(FrameRequest { generic: true, ..AUTO }, &stamping, 3046), Ok((4096, false)));
}

#[test]
fn the_advised_mtu_is_never_refused() {
    let required = FrameRequest { zero_copy_required: true, ..AUTO };
    for name in DRIVERS.iter().map(|row| row.note.name).chain(["unknown"]) {
        for kernel_has_multi_buffer in [None, Some(false), Some(true)] {
            let driver =
                DriverFacts { kernel_has_multi_buffer, features: Some(ZERO_COPY), timestamps: true, ..driver(name) };
            let choice = chosen(required, &driver, working_mtu(name));
            assert!(matches!(choice, Ok((_, false))), "{driver:?}: {choice:?}");
        }
    }
}
