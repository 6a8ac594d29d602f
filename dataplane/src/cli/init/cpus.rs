//! Chooses the CPUs of the cores.

use std::collections::BTreeMap;

use sluice_host::doctor::HostState;

#[derive(Default)]
pub struct Cpus {
    /// The CPUs that a core can have, in ascending order.
    allowed: Vec<usize>,
    isolated: Vec<usize>,
    /// For each interface with a known NUMA node: its name, and the CPUs of this node.
    local: Vec<(String, Vec<usize>)>,
    /// The threads of each CPU's physical core.
    siblings: BTreeMap<usize, Vec<usize>>,
}

impl Cpus {
    pub fn of(host: &HostState, interfaces: &[String]) -> Cpus {
        let local = |name: &String| {
            let nic = host.interfaces.get(name)?.as_ref().ok()?;
            let is_known = host.memory.nodes.len() > 1 && nic.node.is_ok_and(|node| node >= 0);
            Some((name.clone(), nic.local_cpus.clone().ok().filter(|_| is_known)?))
        };
        let each = host.processors.each.iter();
        Cpus {
            allowed: host.process.cpus_allowed.clone().unwrap_or_default(),
            isolated: host.processors.isolated.clone().unwrap_or_default(),
            local: interfaces.iter().filter_map(local).collect(),
            siblings: each.filter_map(|(cpu, processor)| Some((*cpu, processor.siblings.clone().ok()?))).collect(),
        }
    }

    /// A host with one node, and without isolated CPUs.
    #[cfg(test)]
    pub fn plain(count: usize) -> Cpus {
        Cpus { allowed: (0..count).collect(), ..Cpus::default() }
    }

    pub fn count(&self) -> usize {
        self.allowed.len()
    }

    /// The CPUs that the threads outside the cores inherit.
    pub fn not_isolated(&self) -> Vec<usize> {
        self.allowed.iter().copied().filter(|cpu| !self.isolated.contains(cpu)).collect()
    }

    /// The CPU that stays free for the kernel and the control thread. These do not run on isolated CPUs.
    fn of_system(&self) -> Option<usize> {
        self.allowed.iter().find(|cpu| !self.isolated.contains(cpu)).or(self.allowed.first()).copied()
    }

    /// The best `count` CPUs. The CPU of the system comes last.
    pub fn choose(&self, count: usize) -> Vec<usize> {
        let (system, mut chosen) = (self.of_system(), Vec::new());
        while chosen.len() < count {
            let rank = |cpu: &usize| {
                let is_remote: Vec<bool> = self.local.iter().map(|(_, cpus)| !cpus.contains(cpu)).collect();
                let mut siblings = self.siblings.get(cpu).into_iter().flatten();
                let is_shared = siblings.any(|other| chosen.contains(other) || Some(*other) == system);
                (Some(*cpu) == system, is_remote, !self.isolated.contains(cpu), is_shared)
            };
            let Some(cpu) = self.allowed.iter().copied().filter(|cpu| !chosen.contains(cpu)).min_by_key(rank) else {
                break;
            };
            chosen.push(cpu);
        }
        chosen
    }

    /// The reason for a chosen CPU.
    pub fn why(&self, cpu: usize) -> String {
        let Some(system) = self.of_system().filter(|system| *system != cpu) else {
            return "the system uses this CPU too, because the host has no other one".into();
        };
        let mut reasons = Vec::from_iter(self.isolated.contains(&cpu).then(|| "isolated".to_string()));
        for (name, cpus) in &self.local {
            reasons.push(format!("{} the NUMA node of {name}", if cpus.contains(&cpu) { "on" } else { "not on" }));
        }
        reasons.push(format!("CPU {system} stays free for the system"));
        reasons.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_host_keeps_its_first_cpu_free_if_it_can() {
        let host = Cpus::plain;
        assert_eq!([host(1).choose(1), host(2).choose(1), host(2).choose(3)], [vec![0], vec![1], vec![1, 0]]);
        assert_eq!(host(2).why(1), "CPU 0 stays free for the system");
    }

    #[test]
    fn the_node_of_the_nic_counts_first_then_isolation_then_a_physical_core_of_its_own() {
        // Two nodes with four physical cores each. The second thread of CPU n is n + 8.
        let mut host = Cpus {
            allowed: (0..16).collect(),
            isolated: vec![2, 6, 14],
            local: vec![("eth1".into(), vec![4, 5, 6, 7, 12, 13, 14, 15])],
            siblings: (0..16).map(|cpu| (cpu, vec![cpu % 8, cpu % 8 + 8])).collect(),
        };
        assert_eq!(host.choose(6), [6, 14, 4, 5, 7, 12]);
        assert_eq!(host.why(6), "isolated; on the NUMA node of eth1; CPU 0 stays free for the system");
        (host.local, host.isolated) = (Vec::new(), Vec::new());
        assert_eq!(host.choose(9), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        host.isolated = vec![0];
        assert_eq!(host.choose(2), [0, 2]);
    }
}
