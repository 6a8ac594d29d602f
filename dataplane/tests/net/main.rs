//! Tests that need root: AF_XDP on veth pairs in network namespaces of their own.
// Real sockets and links are waited for in real time.
#![allow(clippy::disallowed_methods)]

#[path = "../support/mod.rs"]
mod support;

mod appliance;
mod capture;
mod delivery;
mod doctor;
mod feed;
mod hosts;
mod ledger;
mod ring;
mod run;
mod xdp;
