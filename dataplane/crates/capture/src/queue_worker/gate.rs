//! The checks of the kernel that XDP and libpcap bypass: the sender of a datagram, and its UDP checksum. No I/O.

use std::net::IpAddr;

use sluice_base::wire::packet::UdpView;
use sluice_base::wire::packet::checksum::{Checksum, Usual};

/// So many right checksums in a row begin the test, and so many wrong ones end it. A replayed capture can have only wrong ones.
///
/// The test does not end while another side has right checksums, because its copies replace the refused packets.
pub(super) const ROW: u8 = 16;

/// What a gate knows about the checksums of its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Test {
    /// The configuration has switched it off.
    Off,
    /// Wrong checksums pass. So many right ones came in a row.
    Waiting(u8),
    /// Wrong checksums are refused, and the last one was right.
    Steady,
    /// So many wrong ones in a row were refused.
    Failing(u8),
    /// The test has ended, so wrong checksums pass and are counted. So many right ones came in a row.
    Stopped(u8),
}

/// Why a datagram must not reach the arbiter's streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Sender(IpAddr),
    Checksum,
    /// A wrong checksum that ends the test.
    LastChecksum,
    /// The frame reached the tap with a wrong check sequence.
    Fcs,
}

/// The decision on one datagram. A frame that waits for a link is judged again, so only [`Gate::note`] changes the gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub refusal: Option<Refusal>,
    /// It passes with a wrong checksum, although its group had right ones.
    pub is_damaged: bool,
    next: Test,
}

/// The checks for one group of one side, on one receive queue.
pub(crate) struct Gate {
    /// Empty: any sender.
    senders: Box<[IpAddr]>,
    /// The first of them, if that is an IPv4 address: one comparison finds it.
    first_v4: u64,
    test: Test,
}

#[inline(always)]
fn v4_bits(address: IpAddr) -> Option<u64> {
    let IpAddr::V4(address) = address else { return None };
    Some(u32::from_le_bytes(address.octets()).into())
}

impl Gate {
    /// `join_from` limits only a multicast group, because no other address is joined.
    pub fn new(to: IpAddr, join_from: &[IpAddr], tests_checksums: bool) -> Gate {
        Gate {
            senders: if to.is_multicast() { join_from.into() } else { Box::default() },
            first_v4: join_from.first().copied().and_then(v4_bits).unwrap_or(u64::MAX),
            test: if tests_checksums { Test::Waiting(0) } else { Test::Off },
        }
    }

    /// The hot path: whether the datagram passes, and leaves the gate as it is. All others need a [verdict](Gate::judge).
    #[inline(always)]
    pub(super) fn is_usual(&self, frame: &[u8], view: &UdpView<'_>) -> bool {
        self.names(view.src) && self.has_usual_checksum(frame, view)
    }

    #[inline(always)]
    pub(super) fn names(&self, sender: IpAddr) -> bool {
        // `contains` would write the address to memory for each datagram.
        let is_sender = |named: &IpAddr| *named == sender;
        v4_bits(sender) == Some(self.first_v4) || self.senders.is_empty() || self.senders.iter().any(is_sender)
    }

    #[inline(always)]
    fn has_usual_checksum(&self, frame: &[u8], view: &UdpView<'_>) -> bool {
        if matches!(self.test, Test::Steady) && Checksum::adds_up(frame, view) {
            return true;
        }
        std::hint::cold_path();
        matches!(self.test, Test::Off) || self.usual().has(Checksum::of(frame, view))
    }

    /// The checksums that pass, and leave the gate as it is.
    #[inline(always)]
    pub(super) fn usual(&self) -> Usual {
        match self.test {
            Test::Off => Usual::Any,
            Test::Steady => Usual::NotWrong,
            Test::Waiting(0) => Usual::NotRight,
            Test::Waiting(_) | Test::Failing(_) | Test::Stopped(_) => Usual::Unfilled,
        }
    }

    /// Decides on any datagram. The checksums of a foreign sender say nothing about the group.
    ///
    /// `has_good_copy`: another side of the channel is live, and its checksums are right.
    pub(super) fn judge(
        &self,
        frame: &[u8],
        view: &UdpView<'_>,
        has_wrong_fcs: bool,
        has_good_copy: impl Fn() -> bool,
    ) -> Verdict {
        let pass = |next| Verdict { refusal: None, is_damaged: false, next };
        let refuse = |refusal, next| Verdict { refusal: Some(refusal), is_damaged: false, next };
        if !self.names(view.src) {
            return refuse(Refusal::Sender(view.src), self.test);
        }
        // A replay cannot cause this damage, so the past of the group does not matter.
        if has_wrong_fcs && self.test != Test::Off {
            return refuse(Refusal::Fcs, self.test);
        }
        if self.has_usual_checksum(frame, view) {
            return pass(self.test);
        }
        if Checksum::of(frame, view) == Checksum::Right {
            return pass(match self.test {
                Test::Waiting(right) if right + 1 < ROW => Test::Waiting(right + 1),
                Test::Stopped(right) if right + 1 < ROW => Test::Stopped(right + 1),
                _ => Test::Steady,
            });
        }
        match self.test {
            Test::Off => pass(Test::Off),
            Test::Waiting(_) => pass(Test::Waiting(0)),
            Test::Steady => refuse(Refusal::Checksum, Test::Failing(1)),
            Test::Failing(wrong) if wrong + 1 < ROW => refuse(Refusal::Checksum, Test::Failing(wrong + 1)),
            Test::Failing(_) | Test::Stopped(_) if has_good_copy() => refuse(Refusal::Checksum, Test::Failing(ROW - 1)),
            Test::Failing(_) => refuse(Refusal::LastChecksum, Test::Stopped(0)),
            Test::Stopped(_) => Verdict { is_damaged: true, ..pass(Test::Stopped(0)) },
        }
    }

    /// Whether the group's checksums are right. A few wrong ones must not end the test of another side.
    pub(super) fn is_right(&self) -> bool {
        match self.test {
            Test::Steady => true,
            Test::Failing(wrong) => wrong < ROW / 2,
            Test::Off | Test::Waiting(_) | Test::Stopped(_) => false,
        }
    }

    /// Counts the datagram of the newest verdict.
    pub(super) fn note(&mut self, verdict: Verdict) {
        self.test = verdict.next;
    }
}
