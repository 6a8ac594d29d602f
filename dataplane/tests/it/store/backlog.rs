//! A store worker with a full link, turn by turn.

use sluice::internal::feed::arbiter::output::StoreItem;
use sluice::internal::runtime::link::{Doorbell, link};
use sluice::internal::runtime::worker::Turn;
use sluice::internal::store::StampSource;
use sluice::internal::store::plan::{StoreParts, store_worker};
use sluice::internal::sys::clock;
use sluice::internal::sys::io_uring::CoreRing;
use sluice::internal::sys::xdp::frame::{Areas, FramePool};
use sluice::internal::units::{AreaId, Side};

use crate::support::wait::until_ok;

const FRAMES: u32 = 2_048;
const FRAME_BYTES: usize = 6_000;
const FRAMES_OF_A_BLOCK: u64 = 44;

#[test]
fn a_turn_fills_few_blocks_and_writes_all_of_them() {
    let folder = tempfile::tempdir().expect("a folder");
    let text = format!(
        "[[core]]\nname = \"c\"\ncpu = 0\n[[store]]\nname = \"s\"\npath = {:?}\ncore = \"c\"\ndirect = false\n\
         segment = \"32MiB\"\nblock = \"256KiB\"\nblocks_in_flight = 8\n",
        folder.path()
    );
    let doorbell = Doorbell::new().expect("an eventfd");
    let (mut to_store, input) = link(FRAMES as usize, &doorbell);
    let (home, mut returns) = link(FRAMES as usize, &doorbell);
    let (mut pool, areas) = (FramePool::new(AreaId(0), FRAMES, 8_192), Areas::new(1));
    areas.set(AreaId(0), pool.area());
    let parts = StoreParts {
        settings: sluice::internal::config::parse(&text).expect("a configuration").stores.remove(0),
        stamp_source: StampSource::Software,
        inputs: vec![input],
        feeds: vec!["f".into()],
        streams_max: 4,
        returns: vec![Some(home)],
        areas,
        doorbell,
    };
    let (mut worker, store) = store_worker(parts).expect("a store");
    let (mut ring, mut fault) = (CoreRing::new(64).expect("io_uring"), None);
    ring.enable(&[], 0).expect("enabled");
    let mut turn = Turn::new(clock::monotonic_ns(), &mut ring, 0, &mut fault);
    worker.start(&mut turn).expect("started");
    until_ok("the first segment", || (worker.turn(&mut turn) > 0).ok_or_else(|| store.status()));

    while let Some(frame) = pool.take() {
        let token = frame.into_token(FRAME_BYTES, 1);
        assert!(to_store.push(StoreItem::Frame { token, side: Side::A, messages: None, raw: true }).is_ok());
    }
    to_store.flush();
    let mut taken = 0;
    while taken < u64::from(FRAMES) {
        assert!(worker.turn(&mut turn) > 0);
        while let Some(token) = returns.pop() {
            pool.give_back(token);
            taken += 1;
        }
        // No further turn, as in a nap.
        until_ok("the frames are stored without another turn", || {
            turn.ring.submit().expect("submitted");
            while let Some(done) = turn.ring.next_completion() {
                worker.complete(&mut turn, done.user_data, done.result);
            }
            if store.stored() + FRAMES_OF_A_BLOCK < taken { Err(store.status()) } else { Ok(()) }
        });
    }
}
