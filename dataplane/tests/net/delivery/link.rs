//! A slow link that can fail: a TCP proxy on the loopback.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sluice::internal::sys::clock;

/// All connections share its rate, in both directions.
pub struct Link {
    pub url: String,
    /// While it is down, nothing passes and no connection is refused.
    pub is_down: AtomicBool,
    /// Bytes that have passed.
    pub bytes: AtomicU64,
    /// The first line of each GET or HEAD request.
    pub reads: Mutex<Vec<String>>,
    bits_per_second: u64,
    free_at: Mutex<Instant>,
}

impl Link {
    pub fn to(server: &'static str, bits_per_second: u64) -> Arc<Link> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let link = Arc::new(Link {
            url,
            is_down: false.into(),
            bytes: 0.into(),
            reads: Mutex::default(),
            bits_per_second,
            free_at: Instant::now().into(),
        });
        let shared = link.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten().map(Arc::new) {
                let Ok(far) = TcpStream::connect(server).map(Arc::new) else { continue };
                for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                    let link = shared.clone();
                    std::thread::spawn(move || {
                        let _ = link.carry(&from, &to);
                        let _ = to.shutdown(Shutdown::Both);
                    });
                }
            }
        });
        link
    }

    /// A connection that has met an outage ends after it.
    fn carry(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 32 << 10];
        loop {
            let bytes = from.read(&mut buffer)?;
            if bytes == 0 || self.is_down.load(Relaxed) {
                while self.is_down.load(Relaxed) {
                    clock::sleep(Duration::from_millis(10));
                }
                return Ok(());
            }
            // Such a request is short, and its client waits for the answer. So it begins a read.
            if buffer.starts_with(b"GET /") || buffer.starts_with(b"HEAD /") {
                let line = String::from_utf8_lossy(&buffer[..bytes]).lines().next().map(String::from);
                self.reads.lock().expect("no panic").extend(line);
            }
            let due = {
                let mut free_at = self.free_at.lock().expect("no panic");
                *free_at = Instant::now().max(*free_at)
                    + Duration::from_nanos(bytes as u64 * 8_000_000_000 / self.bits_per_second);
                *free_at
            };
            clock::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&buffer[..bytes])?;
            self.bytes.fetch_add(bytes as u64, Relaxed);
        }
    }
}
