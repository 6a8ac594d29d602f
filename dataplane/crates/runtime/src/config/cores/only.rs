//! Gives the only `[[core]]` to each section that names none.

use crate::config::capture::side::SourceKind;
use crate::config::root::Config;

impl Config {
    /// With several cores it changes nothing, so the check names each section that lacks one.
    pub(in crate::config) fn use_only_core(&mut self) {
        let [core] = &self.cores[..] else { return };
        let only = &core.name;

        for interface in self.interfaces.iter_mut().filter(|interface| interface.cores.is_empty()) {
            interface.cores.push(only.clone());
        }
        for side in self.feeds.iter_mut().flat_map(|feed| &mut feed.sides) {
            if side.source == SourceKind::File {
                side.core.get_or_insert_with(|| only.clone());
            }
        }

        let feeds = self.feeds.iter_mut().filter(|feed| feed.cores.is_empty()).map(|feed| &mut feed.core);
        let others = (self.stores.iter_mut().map(|store| &mut store.core))
            .chain(self.ring.serves.iter_mut().map(|serve| &mut serve.core))
            .chain(self.ring.mirrors.iter_mut().map(|mirror| &mut mirror.core))
            .chain(self.ledger.serve.iter_mut().map(|serve| &mut serve.core));
        feeds.chain(others).filter(|name| name.is_empty()).for_each(|name| name.clone_from(only));
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{check, parse};

    /// Each `@` and `#` is a place for a core.
    const ALL: &str = "core = [{name = 'c', cpu = 0}]\ninterface = [{name = 'eth1' #}]\n\
        store = [{name = 'main', path = '/s' @}]\n\
        feed = [{name = 'live', protocol = 'iex-tp', store = 'main', side = [{name = 'A', interface = 'eth1', groups = ['239.1.1.1:1']}] @},\n\
        {name = 'file', protocol = 'iex-tp', store = 'main', side = [{name = 'A', source = 'file', file = 'a.pcap' @}] @}]\n\
        ring.serve = [{name = 's', ring = '/r', bind = '127.0.0.1:1' @}]\n\
        ring.mirror = [{name = 'm', ring = '/m', source = '127.0.0.1:2' @}]\n\
        ledger.serve = {source = 'synthetic' @}";

    #[test]
    fn only_a_second_core_makes_the_sections_name_theirs() {
        let short = ALL.replace(['@', '#'], "");
        let long = ALL.replace('@', ", core = 'c'").replace('#', ", cores = ['c']");
        assert_eq!(parse(&short).expect("parses"), parse(&long).expect("parses"));

        let two = parse(&short.replace("cpu = 0}", "cpu = 0}, {name = 'd', cpu = 1}")).expect("parses");
        let findings = Vec::from_iter(check(&two).iter().map(ToString::to_string));
        let missing =
            findings.iter().filter(|line| line.contains("core: is missing") || line.contains("cores: is missing"));
        assert_eq!(missing.count(), 8, "{findings:#?}");
    }
}
