//! Aeron's C driver in each namespace, with one message for each record. `mirrors.py` gives the drivers' settings in the environment.

use std::ffi::CStr;

use rusteron_media_driver::*;

use crate::product::{Meta, Product, Receiver, patiently};

const CHANNEL: &CStr = c"aeron:udp?endpoint=10.9.0.2:7403";
const STREAM: i32 = 1;
const SENDING_FOLDER: &CStr = c"sending";
const RECEIVING_FOLDER: &CStr = c"receiving";
const META_BYTES: usize = size_of::<Meta>();
const FRAGMENTS_MAX: usize = 4_096;

#[derive(Clone, Copy)]
pub struct AeronUdp;

struct Remote {
    subscription: AeronSubscription,
    driver: AeronDriver,
}

/// A driver that works only while its caller steps it.
fn driver(folder: &CStr) -> AeronDriver {
    let context = AeronDriverContext::new().expect("a driver's context");
    context.set_dir(folder).expect("a folder");

    let driver = AeronDriver::new(&context).expect("a driver");
    driver.start(true).expect("the driver starts");
    driver.main_do_work().expect("the driver runs");
    std::mem::forget(context);
    driver
}

/// A client that lasts until the process ends.
fn client(folder: &CStr) -> &'static Aeron {
    let context = Box::leak(Box::new(AeronContext::new().expect("a client's context")));
    context.set_dir(folder).expect("a folder");
    context.set_pre_touch_mapped_memory(true).expect("a setting");

    let client = Aeron::new(context).expect("a client");
    client.start().expect("the client starts");
    Box::leak(Box::new(client))
}

impl Product for AeronUdp {
    fn writer(self) -> impl FnMut(&Meta, &[u8]) -> bool {
        let asked = client(SENDING_FOLDER).async_add_exclusive_publication(CHANNEL, STREAM).expect("a request");
        let publication = patiently(|| asked.poll().expect("a publication"));

        move |meta, body| match publication.try_claim_owned(META_BYTES + body.len()) {
            Ok(mut claim) => {
                let (front, rest) = claim.data().split_at_mut(META_BYTES);
                front.copy_from_slice(meta.map(u64::to_le_bytes).as_flattened());
                rest.copy_from_slice(body);
                claim.commit().is_ok()
            }
            Err(error) if error.is_retryable() => false,
            Err(error) => panic!("Aeron: {error:?}"),
        }
    }

    fn send(self, spins: bool) {
        let driver = driver(SENDING_FOLDER);
        loop {
            if driver.main_do_work().expect("the driver runs") == 0 && !spins {
                std::thread::yield_now();
            }
        }
    }

    fn receiver(self) -> impl Receiver {
        let driver = driver(RECEIVING_FOLDER);
        let asked = client(RECEIVING_FOLDER).async_add_subscription(CHANNEL, STREAM, Handlers::NONE, Handlers::NONE);
        let asked = asked.expect("a request");

        let step = || driver.main_do_work().expect("the driver runs");
        let subscription = patiently(|| {
            step();
            asked.poll().expect("a subscription")
        });
        patiently(|| {
            step();
            subscription.is_connected().then_some(())
        });
        Remote { subscription, driver }
    }
}

impl Receiver for Remote {
    fn poll(&mut self, mut each: impl FnMut(&Meta, &[u8])) {
        self.driver.main_do_work().expect("the driver runs");

        let take = |message: &[u8], _: AeronHeader| {
            let (front, body) = message.split_at(META_BYTES);
            each(&std::array::from_fn(|word| u64::from_le_bytes(front.as_chunks().0[word])), body);
        };
        self.subscription.poll_fn(take, FRAGMENTS_MAX).expect("the client polls");
    }
}
