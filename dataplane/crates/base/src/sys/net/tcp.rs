//! Makes, binds and tunes TCP sockets. The core's io_uring accepts, connects, reads and writes. Mirrors also use plain
//! system calls, which are faster.

use std::io;
use std::net::{Shutdown, SocketAddr, SocketAddrV4, TcpStream, ToSocketAddrs};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use super::socket_calls::{address_bytes, open_socket, read_address, set_option};
use crate::sys::clock;

/// Most connections that wait to be accepted. A core accepts all of them in one turn, so only bursts need this.
const BACKLOG: libc::c_int = 128;
/// Unanswered keepalive probes after which the connection is closed.
const KEEPALIVE_PROBES: libc::c_int = 3;

/// How long to try again if an address is in use. The kernel frees the sockets of a killed process with io_uring only after
/// some time (10 to 100 ms on 6.18), and a restart is faster.
const BIND_TIMEOUT_NS: i64 = 2_000_000_000;
/// Pause between two attempts.
const BIND_PAUSE: Duration = Duration::from_millis(20);

/// Connects to the first address of a host that answers. Blocks until the monotonic time `deadline_ns` at most.
pub fn dial(host: impl ToSocketAddrs, deadline_ns: i64) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    let addresses: Vec<_> = host.to_socket_addrs()?.collect();
    for (at, address) in addresses.iter().enumerate() {
        // An address that does not answer must leave time for the others.
        let share = clock::time_left(deadline_ns)? / (addresses.len() - at) as u32;
        match TcpStream::connect_timeout(address, share.max(Duration::from_millis(1))) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The next step if a server cannot listen on an address.
pub fn unbound(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "use an address of this host (\"ip address\" lists them), or 0.0.0.0 for all"
        }
        io::ErrorKind::PermissionDenied => "use a port of 1024 or higher, or allow CAP_NET_BIND_SERVICE",
        _ => "use another port, or stop the program that uses this one",
    }
}

/// Binds. If the address is in use, it tries again for 2 s.
pub fn patiently<T>(mut bind: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let end = clock::monotonic_ns() + BIND_TIMEOUT_NS;
    loop {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && clock::monotonic_ns() < end => {
                clock::sleep(BIND_PAUSE);
            }
            other => return other,
        }
    }
}

/// An open socket's descriptor.
pub(crate) fn socket(address: &SocketAddr, kind: libc::c_int) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    open_socket(family, kind | libc::SOCK_NONBLOCK, 0)
}

pub(crate) fn bind(fd: &OwnedFd, address: &SocketAddr) -> io::Result<()> {
    let (storage, bytes) = address_bytes(address);
    // SAFETY: `storage` holds an address of `bytes` bytes.
    let result = unsafe { libc::bind(fd.as_raw_fd(), (&raw const storage).cast(), bytes) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The address that a socket is bound to.
///
/// # Errors
/// As `getsockname(2)`.
pub fn local_address(fd: BorrowedFd<'_>) -> io::Result<SocketAddr> {
    // SAFETY: the pointers given are valid for the call's length.
    name(|address, bytes| unsafe { libc::getsockname(fd.as_raw_fd(), address, bytes) })
}

/// The address of the other end.
///
/// # Errors
/// Errors of `getpeername(2)`: a closed connection has no address.
pub fn peer_address(fd: BorrowedFd<'_>) -> io::Result<SocketAddr> {
    // SAFETY: as above.
    name(|address, bytes| unsafe { libc::getpeername(fd.as_raw_fd(), address, bytes) })
}

fn name(call: impl FnOnce(*mut libc::sockaddr, *mut libc::socklen_t) -> libc::c_int) -> io::Result<SocketAddr> {
    // SAFETY: an all-zero sockaddr_storage is valid.
    let mut storage: libc::sockaddr_storage = unsafe { std::mem::zeroed() };
    let mut bytes = size_of::<libc::sockaddr_storage>() as libc::socklen_t;
    if call((&raw mut storage).cast(), &mut bytes) != 0 {
        return Err(io::Error::last_os_error());
    }
    let address = read_address(&storage).ok_or(io::ErrorKind::InvalidData)?;
    // An IPv4 connection to a socket for both families: return the IPv4 address.
    Ok(match address {
        SocketAddr::V6(v6) => match v6.ip().to_ipv4_mapped() {
            Some(v4) => SocketAddr::V4(SocketAddrV4::new(v4, v6.port())),
            None => address,
        },
        v4 => v4,
    })
}

/// A listening socket on `address`, also if the port is still in TIME_WAIT.
///
/// # Errors
/// As `socket`, `bind` and `listen`.
pub fn listen(address: &SocketAddr) -> io::Result<OwnedFd> {
    use std::os::fd::AsFd;
    let fd = socket(address, libc::SOCK_STREAM)?;
    set_option(fd.as_fd(), libc::SOL_SOCKET, libc::SO_REUSEADDR, &1_i32)?;
    bind(&fd, address)?;
    // SAFETY: listen() takes no pointer.
    match unsafe { libc::listen(fd.as_raw_fd(), BACKLOG) } {
        0 => Ok(fd),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Lets as many connections wait as `net.core.somaxconn` allows, for a server that stops accepting at a limit. The standard library
/// allows only 128. A second `listen` changes only that number (`__inet_listen_sk` in Linux's net/ipv4/af_inet.c).
///
/// # Errors
/// As `listen`.
pub fn with_long_queue(listener: std::net::TcpListener) -> io::Result<std::net::TcpListener> {
    // SAFETY: listen() takes no pointer.
    match unsafe { libc::listen(listener.as_raw_fd(), libc::c_int::MAX) } {
        0 => Ok(listener),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether a socket can be bound to `address` now, for datagrams or for connections. It is closed at once and never listens: a
/// server that starts meanwhile is not in its way.
///
/// # Errors
/// As `socket` and `bind`.
pub fn probe(address: &SocketAddr, datagrams: bool) -> io::Result<()> {
    use std::os::fd::AsFd;
    let fd = socket(address, if datagrams { libc::SOCK_DGRAM } else { libc::SOCK_STREAM })?;
    if !datagrams {
        set_option(fd.as_fd(), libc::SOL_SOCKET, libc::SO_REUSEADDR, &1_i32)?;
    }
    bind(&fd, address)
}

/// A socket to connect to `address` with.
///
/// # Errors
/// As `socket(2)`.
pub fn stream(address: &SocketAddr) -> io::Result<OwnedFd> {
    socket(address, libc::SOCK_STREAM)
}

/// How a connection behaves: no Nagle delay, and dead after `dead_after` without an answer, whether something was sent
/// (`TCP_USER_TIMEOUT`) or not (keepalive).
///
/// # Errors
/// As `setsockopt(2)`.
pub fn tune(fd: BorrowedFd<'_>, dead_after: Duration) -> io::Result<()> {
    let milliseconds = dead_after.as_millis().clamp(1_000, i32::MAX as u128) as libc::c_uint;
    tune_patiently(fd, dead_after)?;
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, &milliseconds)
}

/// Like [`tune`], for a connection whose other side may read slowly: `dead_after` ends only an idle connection. With
/// `TCP_USER_TIMEOUT` the kernel would also end one whose window stays closed, although the other side answers each probe.
///
/// # Errors
/// As `setsockopt(2)`.
pub fn tune_patiently(fd: BorrowedFd<'_>, dead_after: Duration) -> io::Result<()> {
    let idle = (dead_after.as_secs() / 2).clamp(1, 32_767) as libc::c_int;
    let interval = (idle / KEEPALIVE_PROBES).max(1);
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_NODELAY, &1_i32)?;
    set_option(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, &1_i32)?;
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, &idle)?;
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, &interval)?;
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, &KEEPALIVE_PROBES)
}

/// Lets sends wait while this many bytes have not left (`TCP_NOTSENT_LOWAT`). 0 is the system's limit, which is none by default.
/// A send that waits already continues at once (`do_tcp_setsockopt` in Linux's net/ipv4/tcp.c).
pub fn limit_unsent(fd: BorrowedFd<'_>, bytes: u32) {
    // An error means that the connection is closed already.
    let _ = set_option(fd, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, &bytes);
}

/// Starts BBR afresh, if the kernel has it: it doubles its rate in each round trip until the path is full. Any user may choose it
/// (`TCP_CONG_NON_RESTRICTED` in Linux's net/ipv4/tcp_bbr.c). Only a change of the algorithm resets it (`tcp_set_congestion_control`).
pub fn measure_path_again(fd: BorrowedFd<'_>) {
    let choose = |name: &[u8; 4]| set_option(fd, libc::IPPROTO_TCP, libc::TCP_CONGESTION, name);
    // Without BBR the system's choice stays.
    let _ = choose(b"bbr\0").and_then(|()| choose(b"reno")).and_then(|()| choose(b"bbr\0"));
}

/// Sends what the socket takes at once, and returns the number of bytes. 0 also after an error: the next send then fails too.
pub fn send_now(fd: BorrowedFd<'_>, bytes: &[u8]) -> usize {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the kernel reads `bytes` and keeps nothing.
    usize::try_from(unsafe { libc::send(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), flags) }).unwrap_or(0)
}

/// Copies waiting bytes into the spare capacity of `bytes`, at most `max`, and leaves them in the socket. 0: the peer has closed.
///
/// A receive that empties the socket sends an ACK before it returns (`tcp_cleanup_rbuf` in Linux's net/ipv4/tcp.c). That takes as
/// long as the way of the bytes themselves: 4.5 µs over loopback. Here the ACK waits for [`discard`].
pub fn peek(fd: BorrowedFd<'_>, bytes: &mut Vec<u8>, max: usize) -> io::Result<usize> {
    let room = &mut bytes.spare_capacity_mut()[..max];
    // SAFETY: the kernel writes at most `max` bytes of the spare capacity.
    let count =
        unsafe { libc::recv(fd.as_raw_fd(), room.as_mut_ptr().cast(), max, libc::MSG_DONTWAIT | libc::MSG_PEEK) };
    let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has written these bytes.
    unsafe { bytes.set_len(bytes.len() + count) };
    Ok(count)
}

/// Removes waiting bytes from the socket without a copy, at most `max`. Returns their number.
pub fn discard(fd: BorrowedFd<'_>, max: usize) -> io::Result<usize> {
    // SAFETY: with MSG_TRUNC a TCP socket writes to no buffer (tcp(7)).
    let count = unsafe { libc::recv(fd.as_raw_fd(), std::ptr::null_mut(), max, libc::MSG_DONTWAIT | libc::MSG_TRUNC) };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}

/// The kernel's measurements of a connection's sending side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// Bytes that the other side's kernel has acknowledged, in all.
    pub acked_bytes: u64,
    /// Speed of the connection in bytes/s, if the program sent enough to measure it. Small bursts show nothing, because the buffer
    /// of a link accepts them at any speed.
    pub bytes_per_second: Option<u64>,
}

/// Bytes of `struct tcp_info` (linux/tcp.h) up to and with `tcpi_delivery_rate`, which is there since 4.9.
const TCP_INFO_BYTES: usize = 168;
/// The byte whose lowest bit is `tcpi_delivery_rate_app_limited`: the program sent too little to measure the rate.
const APP_LIMITED_AT: usize = 7;
/// Positions of `tcpi_unacked` and `tcpi_notsent_bytes` in it. Each has four bytes.
const WAITING_AT: [usize; 2] = [24, 144];
/// Position of `tcpi_bytes_acked` in it.
const BYTES_ACKED_AT: usize = 120;
/// Position of `tcpi_delivery_rate` in it.
const DELIVERY_RATE_AT: usize = 160;

/// Reads the kernel's measurements.
///
/// # Errors
/// Errors of `getsockopt(2)`, and a kernel without these fields.
pub fn delivery(fd: BorrowedFd<'_>) -> io::Result<Delivery> {
    let info = info(fd)?;
    let (rate, app_limited) = (word(&info, DELIVERY_RATE_AT), info[APP_LIMITED_AT] & 1 != 0);
    let bytes_per_second = Some(rate).filter(|&rate| rate > 0 && !app_limited);
    Ok(Delivery { acked_bytes: word(&info, BYTES_ACKED_AT), bytes_per_second })
}

/// How far the other side's kernel has taken the bytes of a connection.
#[derive(Clone, Copy)]
pub struct SendProgress {
    pub acked_bytes: u64,
    /// Further bytes are not sent yet, or not acknowledged.
    pub has_waiting: bool,
}

pub fn send_progress(fd: BorrowedFd<'_>) -> io::Result<SendProgress> {
    let info = info(fd)?;
    let has_waiting = WAITING_AT.iter().any(|&at| info[at..at + 4] != [0; 4]);
    Ok(SendProgress { acked_bytes: word(&info, BYTES_ACKED_AT), has_waiting })
}

fn word(info: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(std::array::from_fn(|index| info[at + index]))
}

fn info(fd: BorrowedFd<'_>) -> io::Result<[u8; TCP_INFO_BYTES]> {
    let mut info = [0_u8; TCP_INFO_BYTES];
    let mut bytes = TCP_INFO_BYTES as libc::socklen_t;
    // SAFETY: `info` is writable for `bytes` bytes, and every bit pattern is valid.
    let result = unsafe {
        let out = info.as_mut_ptr().cast();
        libc::getsockopt(fd.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, out, &mut bytes)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    if (bytes as usize) < TCP_INFO_BYTES {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(info)
}

/// Makes a later close discard unsent bytes and reset the connection.
pub fn forget_unsent(fd: BorrowedFd<'_>) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    // An error means that the connection is closed already.
    let _ = set_option(fd, libc::SOL_SOCKET, libc::SO_LINGER, &linger);
}

/// Ends a connection. Its current reads and writes complete.
pub fn shutdown(fd: BorrowedFd<'_>, how: Shutdown) {
    let how = match how {
        Shutdown::Read => libc::SHUT_RD,
        Shutdown::Write => libc::SHUT_WR,
        Shutdown::Both => libc::SHUT_RDWR,
    };
    // SAFETY: shutdown() takes no pointer. A connection that is gone already cannot be ended, which is as well.
    unsafe { libc::shutdown(fd.as_raw_fd(), how) };
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;
    use crate::sys::net::socket_calls::get_option;

    #[test]
    fn what_cannot_be_listened_on_is_told_what_to_do() {
        let taken = listen(&"127.0.0.1:0".parse().expect("an address")).expect("any port");
        let taken = local_address(taken.as_fd()).map(|address| (taken, address)).expect("bound");
        let error = |address: &SocketAddr| listen(address).map(drop).expect_err("it cannot");
        assert!(unbound(&error(&taken.1)).starts_with("use another port"));
        // TEST-NET-1 is no host's (RFC 5737).
        let foreign = error(&"192.0.2.1:7400".parse().expect("an address"));
        assert!(unbound(&foreign).starts_with("use an address of this host"), "{foreign}");
    }

    #[test]
    fn addresses_go_there_and_back() {
        for text in ["127.0.0.1:7400", "[::1]:7400", "239.255.0.1:1", "[fe80::1%3]:9"] {
            let address: SocketAddr = text.parse().expect("an address");
            let (storage, bytes) = address_bytes(&address);
            assert!(bytes as usize <= size_of_val(&storage));
            assert_eq!(read_address(&storage), Some(address));
        }
    }

    #[test]
    fn a_listener_has_its_port_and_takes_its_tuning() {
        let listener = listen(&"127.0.0.1:0".parse().expect("an address")).expect("listens");
        let address = local_address(listener.as_fd()).expect("bound");
        assert_ne!(address.port(), 0);
        let connection = std::net::TcpStream::connect(address).expect("connects");
        tune(connection.as_fd(), Duration::from_secs(10)).expect("tunes");
        assert_eq!(peer_address(connection.as_fd()).expect("connected"), address);
        let user_timeout = get_option(connection.as_fd(), libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT);
        assert_eq!(user_timeout.expect("reads"), 10_000);
    }

    #[test]
    fn what_was_acknowledged_is_counted() {
        use std::io::{Read, Write};
        let listener = listen(&"127.0.0.1:0".parse().expect("an address")).expect("listens");
        let address = local_address(listener.as_fd()).expect("bound");
        let mut client = std::net::TcpStream::connect(address).expect("connects");
        tune_patiently(client.as_fd(), Duration::from_secs(10)).expect("tunes");
        let listener = std::net::TcpListener::from(listener);
        listener.set_nonblocking(false).expect("blocks");
        let (mut server, _) = listener.accept().expect("accepts");
        client.write_all(&[7; 10_000]).expect("writes");
        let mut bytes = [0; 10_000];
        server.read_exact(&mut bytes).expect("reads");
        // The acknowledgement may come a moment after the bytes.
        for _ in 0..1_000 {
            let delivery = delivery(client.as_fd()).expect("TCP_INFO");
            if delivery.acked_bytes >= 10_000 {
                return;
            }
            crate::sys::clock::sleep(Duration::from_millis(1));
        }
        panic!("10,000 bytes are never acknowledged");
    }
}
