//! Output of a running process that users look at: the status page in a headless Chromium, `sluice top` and `sluice stat` in a
//! terminal. A program of its own, so that no other test takes the CPUs from a browser.
// How long something may take to be seen is measured in real time.
#![allow(clippy::disallowed_methods)]

#[path = "../support/mod.rs"]
mod support;

#[allow(dead_code)]
#[path = "../net/appliance.rs"]
mod live_capture;

mod appliance;
mod browser;
mod faults;
mod health;
mod keys;
mod terminal;
