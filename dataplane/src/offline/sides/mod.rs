//! The first reading of captures, which finds their channels and sides.

mod first_reading;
pub(crate) mod one_file;

use std::net::SocketAddr;
use std::thread::Builder;

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::packet::UdpView;
use sluice_feed::channels::{Channels, Named, Survey};
use sluice_feed::copies::Route;
use sluice_runtime::config::Trailer;

pub(crate) use self::first_reading::survey;
use super::Failure;
use super::capture_file::has_cpus;
use super::folder::CaptureList;
use super::inputs;
use super::protocol::Transport;

/// The path of a datagram.
#[inline(always)]
pub fn route(view: &UdpView<'_>, interface: u32, file: u32) -> Route {
    let (destination, port, source, vlan) = (view.dst, view.dst_port, view.src, view.vlan[0]);
    Route { destination, port, source, vlan, interface, file }
}

/// The survey of the captures of side A and side B. Two threads read them at the same time.
pub(crate) fn survey_both(
    paths: &[CaptureList; 2],
    transport: Transport,
    trailer: Option<Trailer>,
) -> Result<Survey, Failure> {
    let (mut a, mut b) = (inputs::open(&paths[0], trailer)?, inputs::open(&paths[1], trailer)?);
    (a.reads_ahead, b.reads_ahead) = (has_cpus(4), has_cpus(4));
    b.hide_progress();
    let mut both = Survey::default();
    let of_b = std::thread::scope(|scope| {
        let read_b = move || {
            let mut own = Survey::default();
            survey(&mut own, Side::B, b, transport);
            own
        };
        let reader = has_cpus(2).then(|| Builder::new().name("sluice-read".into()).spawn_scoped(scope, read_b));
        survey(&mut both, Side::A, a, transport);
        reader?.ok()?.join().ok()
    });
    if !of_b.is_some_and(|of_b| both.join(of_b)) {
        survey(&mut both, Side::B, inputs::open(&paths[1], trailer)?, transport);
    }
    Ok(both)
}

/// The channels of a survey.
pub(crate) fn channels(survey: Survey, named: &Named, transport: Transport) -> Result<Channels, Failure> {
    survey.channels(named, transport.fixed().is_some_and(Protocol::by_group)).map_err(Failure::usage)
}

/// Refuses two sides with channels that may be copies, but have no proof.
pub(crate) fn check_proved(channels: &Channels) -> Result<(), Failure> {
    let remedy = "if they are, give their groups with --pair GROUP:PORT,GROUP:PORT";
    channels.unproved.first().map_or(Ok(()), |line| Err(Failure::usage(format!("{line}: {remedy}"))))
}

/// Some groups as one text.
pub(crate) fn listed<'a>(groups: impl IntoIterator<Item = &'a SocketAddr>) -> String {
    groups.into_iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(" ")
}
