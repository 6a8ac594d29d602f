//! The status page while a live feed loses messages, sluice restarts, and clients die (`drive.cjs` has the assertions).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use sluice::internal::metrics::client::get;

use super::browser::{browser, drive};
use super::live_capture::{CONTROL, Config, Publisher, Run, emitted, workspace};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::{Shm, Source, mirror, tcp_address};
use crate::support::wait::until;
use crate::support::{self, Process};

struct Exchange {
    publisher: Publisher,
    sides: [Raw; 2],
    /// With 1, only side A sends.
    live_sides: usize,
}

impl Exchange {
    /// Sends heartbeats until the last reference is dropped.
    fn start(veths: &[Veth; 2]) -> Arc<Mutex<Exchange>> {
        let sides = veths.each_ref().map(|veth| Raw::sender(&veth.outside));
        let exchange = Arc::new(Mutex::new(Exchange { publisher: Publisher::new(7, 10), sides, live_sides: 2 }));
        let weak = Arc::downgrade(&exchange);
        std::thread::spawn(move || {
            while let Some(exchange) = weak.upgrade() {
                exchange.lock().expect("no panic").send(0);
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        exchange
    }

    fn send(&mut self, messages: u16) {
        let frame = self.publisher.frame(messages);
        self.sides[..self.live_sides].iter().for_each(|side| side.send(&frame));
    }

    fn lose(&mut self, messages: u16) {
        self.publisher.frame(messages);
        self.send(1);
    }
}

#[test]
fn a_loss_keeps_its_cause_and_outlasts_restarts() {
    let Some(chromium) = browser() else { return };
    netns::run(move || {
        let (folder, veths) = (workspace(), ["a", "b"].map(|name| Veth::new(name, 1, 1500)));
        let config = Config { sides: veths.iter().map(|veth| &*veth.inside).collect(), ..Config::default() };
        let first = Run::start(folder.path(), &config);
        let exchange = Exchange::start(&veths);
        let exchange = || exchange.lock().expect("no panic");
        exchange().send(10);
        first.until("the first messages", |status| emitted(status) == 10);
        exchange().lose(72);

        let mut run = Some(first);
        let mut restart = |missed: u16| {
            run.take().expect("it runs").stop();
            if missed > 0 {
                exchange().send(missed);
            }
            run = Some(Run::start(folder.path(), &config));
            if missed > 0 {
                exchange().send(1);
            }
        };
        let steps = drive(chromium, "losses", (&format!("http://{CONTROL}/"), 0), |step| match step {
            "both sides lose" => exchange().live_sides = 1,
            "side B stops" => exchange().lose(5),
            "side A loses" => exchange().live_sides = 2,
            "side B returns" => restart(0),
            "restart in a pause" => restart(3),
            "restart with traffic" => restart(4),
            _ => {}
        });
        assert_eq!(steps, 7);
    });
}

#[test]
fn a_killed_mirror_and_a_killed_subscriber_are_shown_until_they_are_back() {
    let Some(chromium) = browser() else { return };
    let (ring, copy) = (Shm::new("page-served"), Shm::new("page-killed"));
    let [control, bind, listen] = [(); 3].map(|()| tcp_address());
    let _source = Source::create(ring.path(), 1_024, 1);
    let folder = tempfile::tempdir().expect("a directory");
    let text = format!(
        "core = [{{ name = 'one' }}]\n\
         [[ring.serve]]\nname = 'out'\ncore = 'one'\nring = '{}'\nbind = '{bind}'\n\
         [ledger.serve]\ncore = 'one'\nlisten = '{listen}'\nsynthetic_interval = '200ms'\nsynthetic_size = '1KiB'\n\
         retention = 500\ndata_dir = 'ledgers'\n{}",
        ring.text(),
        support::control(&format!("listen = '{control}'"))
    );
    std::fs::write(folder.path().join("sluice.toml"), text).expect("writable");
    let server = Process::sluice_in(folder.path(), &["run", "sluice.toml"]);
    let says = |words| until(words, || get(control.parse().ok()?, "/status").ok().filter(|it| it.contains(words)));
    says("0 connected");

    let url = format!("ws://{listen}");
    let connect = || vec![mirror(&bind, copy.path(), "oldest", &[]), Process::sluice(&["ledger", "follow", &url])];
    let mut clients = connect();
    says("1 connected");
    assert!(Process::sluice(&["ledger", "follow", &url, "--start", "1", "--end", "2"]).finish().status.success());

    let steps = drive(chromium, "clients", (&format!("http://{control}/"), server.id()), |step| match step {
        "both are served" => clients.drain(..).for_each(|client| _ = client.kill()),
        "both are killed" => clients = connect(),
        _ => {}
    });
    assert_eq!(steps, 3);
}
