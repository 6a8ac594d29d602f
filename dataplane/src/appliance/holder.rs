//! Finds the process that uses a socket or a lock. /proc shows only processes that this user may see.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::process::privilege;
use sluice_runtime::config::Transport;

/// A process that uses a socket or a lock.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Holder {
    /// Its process id; 0 if only its user is known.
    pub process: u32,
    /// Its program's name.
    pub program: String,
    pub user: u32,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = privilege::user_name(self.user);
        match self.process {
            0 => write!(f, "a process of user {user}"),
            process => write!(f, "process {process} ({}, user {user})", self.program),
        }
    }
}

impl Holder {
    fn of_process(process: u32) -> Option<Holder> {
        let user = fs::metadata(format!("/proc/{process}")).ok()?.uid();
        let program = fs::read_to_string(format!("/proc/{process}/comm")).ok()?.trim_end().escape_debug().to_string();
        Some(Holder { process, program, user })
    }

    /// Whether it is `sluice run`.
    pub fn is_sluice(&self) -> bool {
        let words = fs::read(format!("/proc/{}/cmdline", self.process)).unwrap_or_default();
        self.program == "sluice" && words.split(|byte| *byte == 0).nth(1) == Some(b"run")
    }
}

/// The ids of all visible processes.
pub(super) fn processes() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// A field of /proc/PID/status.
pub(super) fn status(process: u32, field: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.trim().to_string()))
}

/// Whether a process belongs to a system unit: its control group has the unit's name.
pub(super) fn is_in_unit(process: u32, unit: &str) -> bool {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    groups.lines().any(|line| line.split('/').any(|part| part == unit) && !line.contains("/user@"))
}

/// The `sluice run` that has an XDP program open (`prog_id` in /proc/PID/fdinfo).
pub(super) fn of_program(program: u32) -> Option<Holder> {
    let line = format!("prog_id:\t{program}");
    let names_it =
        |entry: fs::DirEntry| fs::read_to_string(entry.path()).is_ok_and(|text| text.lines().any(|l| l == line));
    let has = |holder: &Holder| {
        fs::read_dir(format!("/proc/{}/fdinfo", holder.process)).into_iter().flatten().flatten().any(names_it)
    };
    processes().filter_map(Holder::of_process).filter(Holder::is_sluice).find(has)
}

/// A UDP socket with a port, or a TCP socket that listens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BoundSocket {
    pub address: SocketAddr,
    user: u32,
    inode: u64,
}

/// The process that uses an address.
pub(super) fn of_socket(address: &SocketAddr, transport: Transport) -> Option<Holder> {
    let uses_it = |socket: &BoundSocket| {
        let is_wildcard = socket.address.ip().is_unspecified() || address.ip().is_unspecified();
        socket.address.port() == address.port() && (is_wildcard || socket.address.ip() == address.ip().to_canonical())
    };
    let socket = bound_sockets(transport).into_iter().find(uses_it)?;
    of_sockets(&[socket].into()).pop_first()
}

/// A process for each socket, from the descriptors of all processes.
pub(super) fn of_sockets(sockets: &BTreeSet<BoundSocket>) -> BTreeSet<Holder> {
    let mut unknown: BTreeMap<PathBuf, u32> =
        sockets.iter().map(|socket| (format!("socket:[{}]", socket.inode).into(), socket.user)).collect();
    let mut holders = BTreeSet::new();
    for process in processes() {
        let descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        for link in descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()) {
            if unknown.contains_key(&link)
                && let Some(holder) = Holder::of_process(process)
            {
                unknown.remove(&link);
                holders.insert(holder);
            }
        }
        if unknown.is_empty() {
            break;
        }
    }

    holders.extend(unknown.into_values().map(|user| Holder { process: 0, program: String::new(), user }));
    holders
}

/// The sockets of this network namespace, from the tables of /proc/net.
pub(super) fn bound_sockets(transport: Transport) -> Vec<BoundSocket> {
    let names = match transport {
        Transport::Tcp => ["tcp", "tcp6"],
        Transport::Udp => ["udp", "udp6"],
    };
    let tables = names.map(|name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(|line| socket_of(line, transport)).collect()
}

/// Reads a row: `sl local_address rem_address st … uid timeout inode` (Documentation/networking/proc_net_tcp.rst).
fn socket_of(line: &str, transport: Transport) -> Option<BoundSocket> {
    /// `TCP_LISTEN` (include/net/tcp_states.h).
    const LISTENS: &str = "0A";
    let fields: Vec<&str> = line.split_whitespace().collect();
    if transport == Transport::Tcp && *fields.get(3)? != LISTENS {
        return None;
    }

    let (ip, port) = fields.get(1)?.split_once(':')?;
    let address = SocketAddr::new(ip_of(ip)?.to_canonical(), u16::from_str_radix(port, 16).ok()?);
    Some(BoundSocket { address, user: fields.get(7)?.parse().ok()?, inode: fields.get(9)?.parse().ok()? })
}

/// Reads an address of /proc/net: words of 32 bits in the host's byte order.
fn ip_of(hex: &str) -> Option<IpAddr> {
    let word = |at: usize| u32::from_str_radix(hex.get(8 * at..8 * at + 8)?, 16).ok().map(u32::to_ne_bytes);
    if hex.len() == 8 {
        return word(0).map(IpAddr::from);
    }
    <[u8; 16]>::try_from([word(0)?, word(1)?, word(2)?, word(3)?].as_flattened()).ok().map(IpAddr::from)
}

/// The process that has locked a file or directory (flock), from /proc/locks:
/// `1: FLOCK  ADVISORY  WRITE 708 08:02:131 0 EOF`.
pub(super) fn of_lock(path: &Path) -> Option<Holder> {
    let inode = fs::metadata(path).ok()?.ino().to_string();
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let process = locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (kind, process, file) = (fields.get(1)?, fields.get(4)?, fields.get(5)?);
        (*kind == "FLOCK" && file.rsplit(':').next() == Some(inode.as_str())).then(|| process.parse().ok())?
    })?;
    Holder::of_process(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_listens_is_found_by_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("the loopback");
        let address = listener.local_addr().expect("bound");
        let own = std::process::id();
        let holder = |address: SocketAddr| of_socket(&address, Transport::Tcp).map(|holder| holder.process);
        assert_eq!(holder(address), Some(own));
        assert_eq!(holder(SocketAddr::from(([0, 0, 0, 0], address.port()))), Some(own));
        assert_eq!(holder(SocketAddr::from(([127, 0, 0, 2], address.port()))), None);
        let datagrams = std::net::UdpSocket::bind("[::1]:0").map(|socket| socket.local_addr().expect("bound"));
        if let Ok(address) = datagrams {
            assert_eq!(of_socket(&address, Transport::Udp), None, "it is closed");
        }
    }

    #[test]
    fn who_locks_is_found_by_file() {
        let folder = tempfile::tempdir().expect("a folder");
        assert_eq!(of_lock(folder.path()), None);
        let _lock = sluice_base::sys::file::lock_exclusive(folder.path()).expect("locks").expect("free");
        assert_eq!(of_lock(folder.path()).map(|holder| holder.process), Some(std::process::id()));
    }
}
