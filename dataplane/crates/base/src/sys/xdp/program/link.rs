//! bpf(2) calls that aya does not have: links whose descriptor can be given to another process, and links of other processes.

use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::BpfError;
use crate::sys::net::interface::{Interface, XdpAttached};
use crate::sys::net::netlink;
use crate::sys::net::netlink::Netlink;

// Command numbers and structure offsets of bpf(2), linux/bpf.h.
const BPF_OBJ_GET_INFO_BY_FD: libc::c_int = 15;
const BPF_LINK_CREATE: libc::c_int = 28;
const BPF_LINK_UPDATE: libc::c_int = 29;
const BPF_LINK_GET_FD_BY_ID: libc::c_int = 30;
const BPF_LINK_GET_NEXT_ID: libc::c_int = 31;
const BPF_LINK_DETACH: libc::c_int = 34;
const BPF_LINK_TYPE_XDP: u32 = 6;
/// Attach type `BPF_XDP`.
const BPF_XDP: u32 = 37;
/// Most links to search. No host has this many.
const LINKS_MAX: u32 = 65_536;

/// An XDP link, as the kernel describes it.
pub(super) struct LinkInfo {
    /// Its program's id.
    pub program: u32,
    /// The interface's index; 0 when the link is detached.
    pub interface: u32,
}

/// Attaches the program to interface `index`, in the driver or in the generic path, until the last descriptor of the link is
/// closed.
pub(super) fn create(program: RawFd, index: u32, generic: bool) -> io::Result<OwnedFd> {
    let mode = if generic { GENERIC } else { NATIVE };
    let (fd, _) = bpf(BPF_LINK_CREATE, [program as u32, index, BPF_XDP, mode])?;
    // SAFETY: the call returned a new descriptor, and this is its only owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Exchanges the program of a link. Drivers do that without a reset of the NIC.
pub(super) fn update(link: impl AsFd, program: RawFd) -> io::Result<()> {
    bpf(BPF_LINK_UPDATE, [link.as_fd().as_raw_fd() as u32, program as u32, 0, 0]).map(drop)
}

/// Detaches the program from its interface, also if other processes have the link open.
pub(super) fn detach(link: impl AsFd) -> io::Result<()> {
    bpf(BPF_LINK_DETACH, [link.as_fd().as_raw_fd() as u32, 0, 0, 0]).map(drop)
}

/// Facts about an XDP link; `None` for any other descriptor.
pub(super) fn info(link: impl AsFd) -> Option<LinkInfo> {
    let info: [u32; 64] = object_info(link.as_fd().as_raw_fd()).ok()?;
    // struct bpf_link_info: type, id, prog_id, (pad), then for XDP the interface index.
    (info[0] == BPF_LINK_TYPE_XDP).then_some(LinkInfo { program: info[2], interface: info[4] })
}

/// Removes the program `id` from `interface`: detaches its link, or clears a netlink attachment.
pub(super) fn remove_program(interface: &Interface, mode: XdpAttached, id: u32) -> Result<(), BpfError> {
    let result = match find_link(interface.index, id) {
        Some(link) => detach(&link),
        None => clear_netlink(interface, mode),
    };
    result.map_err(|source| BpfError::Kernel {
        what: format!("interface {:?}: removing XDP program {id}", interface.name),
        source,
    })
}

/// The kernel's id of the program with this descriptor.
pub(super) fn program_id(program: RawFd) -> io::Result<u32> {
    // struct bpf_prog_info: type, id.
    object_info(program).map(|[_, id]| id)
}

/// The first words of the kernel's description of an object.
fn object_info<const WORDS: usize>(object: RawFd) -> io::Result<[u32; WORDS]> {
    let mut info = [0_u32; WORDS];
    let at = (&raw mut info) as u64;
    // attr: bpf_fd, info_len, info (64 bits).
    let attr = [object as u32, size_of_val(&info) as u32, at as u32, (at >> 32) as u32];
    // SAFETY: `info` is writable for the given length, and the pointers inside it are null.
    unsafe { bpf_with_pointers(BPF_OBJ_GET_INFO_BY_FD, attr) }?;
    Ok(info)
}

/// The link that attaches program `id` to interface `index`.
fn find_link(index: u32, id: u32) -> Option<OwnedFd> {
    let mut last = 0;
    for _ in 0..LINKS_MAX {
        // attr: start_id, next_id, open_flags.
        let attr = bpf(BPF_LINK_GET_NEXT_ID, [last, 0, 0, 0]).ok()?.1;
        last = attr[1];
        let Ok((fd, _)) = bpf(BPF_LINK_GET_FD_BY_ID, [last, 0, 0, 0]) else { continue };
        // SAFETY: the call returned a new descriptor, and this is its only owner.
        let link = unsafe { OwnedFd::from_raw_fd(fd) };
        if info(&link).is_some_and(|info| info.program == id && info.interface == index) {
            return Some(link);
        }
    }
    None
}

/// bpf(2) for a command about links.
pub(super) fn bpf(command: libc::c_int, attr: [u32; 4]) -> io::Result<(libc::c_int, [u32; 4])> {
    assert!(
        matches!(command, BPF_LINK_CREATE..=BPF_LINK_GET_NEXT_ID | BPF_LINK_DETACH),
        "command {command} may take a pointer"
    );
    // SAFETY: these commands have no pointer in the first 16 bytes of `union bpf_attr` (linux/bpf.h).
    unsafe { bpf_with_pointers(command, attr) }
}

/// bpf(2) with the first 16 bytes of its attribute. Returns the result, and the attribute as the kernel left it.
///
/// # Safety
/// Each pointer in `attr` must lead to memory that the kernel may use as the command says.
unsafe fn bpf_with_pointers(command: libc::c_int, mut attr: [u32; 4]) -> io::Result<(libc::c_int, [u32; 4])> {
    // SAFETY: `attr` is writable for the given size, and the kernel takes further fields as zero. The caller answers for its pointers.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut attr, size_of_val(&attr)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok((result as libc::c_int, attr)) }
}

// XDP_FLAGS_UPDATE_IF_NOEXIST, _SKB_MODE, _DRV_MODE, _HW_MODE, linux/if_link.h.
const IF_NONE: u32 = 1;
const GENERIC: u32 = 1 << 1;
const NATIVE: u32 = 1 << 2;
const HARDWARE: u32 = 1 << 3;

/// Clears a program that was attached by netlink (`ip link set … xdp`).
fn clear_netlink(interface: &Interface, mode: XdpAttached) -> io::Result<()> {
    let flags = match mode {
        XdpAttached::Generic => GENERIC,
        XdpAttached::Native => NATIVE,
        XdpAttached::Hardware => HARDWARE,
        XdpAttached::Several => 0,
    };
    set_netlink(&mut Netlink::open(0, false)?, interface.index, -1, flags)
}

/// The driver's own reason against native mode. The kernel gives it only to a netlink request, and not to a request for
/// a link. So this asks again by netlink.
pub(super) fn driver_reason(interface: &Interface, program: RawFd) -> Option<String> {
    let mut netlink = Netlink::open(0, false).ok()?;
    match set_netlink(&mut netlink, interface.index, program, NATIVE | IF_NONE) {
        Ok(()) => {
            // The driver accepts the program now, but the caller has already chosen another way. So detach it again.
            let _ = set_netlink(&mut netlink, interface.index, -1, NATIVE);
            None
        }
        Err(_) => netlink.reason().map(|reason| reason.split_whitespace().collect::<Vec<_>>().join(" ")),
    }
}

/// Attaches the program with this descriptor by netlink; -1 detaches.
fn set_netlink(netlink: &mut Netlink, index: u32, program: RawFd, flags: u32) -> io::Result<()> {
    const IFLA_XDP: u16 = 43;
    const IFLA_XDP_FD: u16 = 1;
    const IFLA_XDP_FLAGS: u16 = 3;
    const NESTED: u16 = 0x8000;
    let mut nested = Vec::new();
    netlink::push_attribute(&mut nested, IFLA_XDP_FD, &program.to_ne_bytes());
    netlink::push_attribute(&mut nested, IFLA_XDP_FLAGS, &flags.to_ne_bytes());
    let mut body = netlink::ifinfo(index);
    netlink::push_attribute(&mut body, IFLA_XDP | NESTED, &nested);
    netlink.request(libc::RTM_SETLINK, libc::NLM_F_ACK as u16, &body).map(drop)
}
