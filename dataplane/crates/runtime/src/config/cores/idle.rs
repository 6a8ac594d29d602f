//! Chooses `idle` for a core that does not set it. A core that only records gets `nap`. All other cores get `park`.

use serde::Deserialize;

use crate::config::capture::{Core, Feed, Idle, Interface};
use crate::config::root::Config;
use crate::config::umem::frames_needed;
use crate::values::Span;

/// `hold` and `side_timeout` must be so many naps long. A queue's nap and an arbiter's nap can delay one side, and must cause no gap.
const NAPS_IN_A_WAIT: u32 = 4;
/// The least `ring` and `link` for a nap: 1 ms at 4,000,000 frames a second.
const FRAMES_LEAST: u32 = 4_096;

/// The keys `idle` of a file.
#[derive(Deserialize)]
struct Given {
    #[serde(default)]
    core: Vec<GivenCore>,
}

#[derive(Deserialize)]
struct GivenCore {
    idle: Option<Idle>,
}

impl Config {
    /// Sets `idle` of each core for which `text`, the source of this configuration, has none.
    pub(in crate::config) fn choose_idle(&mut self, text: &str) -> Result<(), toml::de::Error> {
        for (place, given) in toml::from_str::<Given>(text)?.core.iter().enumerate() {
            if given.idle.is_none() && self.only_records(&self.cores[place]) {
                self.cores[place].idle = Idle::Nap(Span::default());
                if self.lacks_frames(&self.cores[place]) {
                    self.cores[place].idle = Idle::Park;
                }
            }
        }
        Ok(())
    }

    /// Whether a given `frames` is too small for an interface of the core. A nap makes the default `ring` longer.
    fn lacks_frames(&self, core: &Core) -> bool {
        let mut interfaces = self.interfaces.iter().filter(|interface| interface.cores.contains(&core.name));
        interfaces.any(|interface| (1..frames_needed(self, interface)).contains(&u64::from(interface.frames)))
    }

    /// A worker on the core that waits for sockets or readers. Nothing of that ends a nap.
    pub(in crate::config) fn woken_on(&self, core: &Core) -> Option<String> {
        let serves = self.ring.serves.iter().map(|serve| (&serve.core, format!("ring.serve \"{}\"", serve.name)));
        let mirrors = self.ring.mirrors.iter().map(|mirror| (&mirror.core, format!("ring.mirror \"{}\"", mirror.name)));
        let woken = serves.chain(mirrors).find(|(name, _)| **name == core.name).map(|(_, worker)| worker);
        let ledger = self.ledger.serve.as_ref().filter(|serve| {
            let mut cores = [serve.core.as_str(), serve.source_core()].into_iter().chain(serve.encoder_cores());
            cores.any(|name| name == core.name)
        });
        woken.or(ledger.map(|_| "ledger.serve".into()))
    }

    /// Whether the core has a part in a live capture, and a nap does no harm to any of its workers.
    fn only_records(&self, core: &Core) -> bool {
        let interfaces = || self.interfaces.iter().filter(|interface| interface.cores.contains(&core.name));
        let is_roomy = |interface: &Interface| interface.ring == 0 || interface.ring >= FRAMES_LEAST;
        let mut has_feed = false;
        for feed in &self.feeds {
            let receives = feed.sides.iter().any(|side| {
                side.core.as_ref() == Some(&core.name)
                    || interfaces().any(|interface| side.interface.as_ref() == Some(&interface.name))
            });
            let publishes = feed.publish_core.as_ref() == Some(&core.name);
            let passes = receives || publishes || feed.arbiter_cores().contains(&core.name);
            let mut stores = self.stores.iter().filter(|store| feed.store.as_ref() == Some(&store.name));
            let writes = stores.any(|store| self.writer_cores(store).contains(&core.name));
            if (passes && !feed.can_wait(core.nap))
                || ((passes || writes) && (feed.is_files() || feed.link < FRAMES_LEAST))
            {
                return false;
            }
            has_feed |= passes || writes;
        }
        has_feed && interfaces().all(is_roomy) && self.woken_on(core).is_none()
    }
}

impl Feed {
    /// Whether its packets may be a nap late: no live reader and no request for lost messages waits for them.
    fn can_wait(&self, nap: Span) -> bool {
        let is_long = |wait: Option<Span>| wait.is_none_or(|wait| wait.0 / NAPS_IN_A_WAIT >= nap.0);
        self.publish.is_none() && self.recover.is_none() && is_long(self.hold()) && is_long(self.side_timeout())
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Idle, parse};

    const CAPTURE: &str = "core = [{name = 'q', cpu = 0}, {name = 'a', cpu = 1}, {name = 's', cpu = 2}, {name = 'x', cpu = 3}]\n\
        interface = [{name = 'eth1', cores = ['q']}]\nstore = [{name = 'main', path = '/s', core = 's'}]\n\
        [[feed]]\nname = 'f'\nprotocol = 'iex-tp'\ncore = 'a'\nstore = 'main'\n\
        side = [{name = 'A', interface = 'eth1', groups = ['239.1.1.1:1', '239.1.1.2:1']}]\n";

    /// The names of the cores that nap.
    fn napping(text: &str) -> String {
        let cores = parse(text).expect("parses").cores.into_iter();
        cores.filter(|core| matches!(core.idle(), Idle::Nap(_))).map(|core| core.name).collect()
    }

    #[test]
    fn a_core_naps_unless_something_waits_for_it() {
        for (more, naps) in [
            ("", "qas"),
            ("publish = '/dev/shm/f'", "s"),
            ("recover = {server = '127.0.0.1:1'}", "s"),
            ("hold = '4ms'", "qas"),
            ("hold = '3ms'", "s"),
            ("link = 1024", ""),
            ("[[ring.serve]]\nname = 'r'\ncore = 's'\nring = '/r'\nbind = '127.0.0.1:1'", "qa"),
            ("[ledger.serve]\ncore = 'a'", "qs"),
        ] {
            assert_eq!(napping(&format!("{CAPTURE}{more}")), naps, "{more}");
        }
        for (old, new, naps) in [
            ("cpu = 1", "cpu = 1, idle = 'park'", "qs"),
            ("cpu = 3", "cpu = 3, idle = 'nap'", "qasx"),
            ("cores = ['q']", "cores = ['q'], ring = 1024", "as"),
            ("cores = ['q']", "cores = ['q'], frames = 65536", "as"),
            ("cores = ['q']", "cores = ['q'], frames = 77824", "qas"),
            ("interface = 'eth1'", "source = 'file', file = 'a.pcap'", ""),
        ] {
            assert_eq!(napping(&CAPTURE.replace(old, new)), naps, "{new}");
        }
        let parts = CAPTURE.replace("core = 'a'", "cores = ['a', 'x']").replace(", core = 's'", "");
        assert_eq!([napping(&parts), napping(&format!("{parts}publish = '/dev/shm/f'"))], ["qax", ""]);
    }
}
