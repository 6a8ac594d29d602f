//! Random payloads; the first byte chooses a built-in description. The lanes' reader must agree with the general one.
#![no_main]

#[path = "../../tests/it/feed/protocol/both_readers.rs"]
mod both_readers;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use sluice::internal::config::capture::protocols;
use sluice::internal::wire::framing::segment::PlanId;

static PLANS: LazyLock<Vec<PlanId>> =
    LazyLock::new(|| protocols::built_in().iter().map(|form| protocols::plan(&form.name).expect("a plan")).collect());

fuzz_target!(|data: &[u8]| {
    let Some((choice, payload)) = data.split_first() else { return };
    both_readers::compare(PLANS[usize::from(*choice) % PLANS.len()], payload);
});
