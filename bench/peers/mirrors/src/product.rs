//! The parts that each product has in a trial, and the settings that they share.

/// The fixed part of a feed's record has 40 bytes.
pub type Meta = [u64; 5];

pub const SOURCE_RING: &str = "./source";
pub const COPY_RING: &str = "./copy";
pub const SLOTS: u64 = 1 << 18;
pub const ARENA_BYTES: u64 = 64 << 20;
pub const BODY_BYTES_MAX: usize = 1024;
pub const SERVER: &str = "10.9.0.1:7400";
pub const UDP_PORT: u16 = 7403;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

pub trait Product: Copy + Send + 'static {
    /// The writer waits when it is so many records ahead of the reader.
    fn window(self) -> u64 {
        SLOTS / 2
    }

    /// Returns the function that publishes a record, or gives `false` if there is no room.
    fn writer(self) -> impl FnMut(&Meta, &[u8]) -> bool;

    /// Runs the sending daemon in this thread, for ever. Unless it spins, it leaves its idle time to the writer.
    fn send(self, spins: bool);

    fn receiver(self) -> impl Receiver;

    /// The records that TCP has carried so far, if the product counts them.
    fn tcp_records(self) -> Option<u64> {
        None
    }
}

/// The receiving daemon, and a reader behind it.
pub trait Receiver {
    /// Makes one step of the daemon, and then reads all records that are there.
    fn poll(&mut self, each: impl FnMut(&Meta, &[u8]));
}

/// Tries until another thread has done its part. The caller's time limit ends a trial that hangs here.
pub fn patiently<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    loop {
        match attempt() {
            Some(done) => return done,
            None => std::thread::sleep(std::time::Duration::from_millis(1)),
        }
    }
}
