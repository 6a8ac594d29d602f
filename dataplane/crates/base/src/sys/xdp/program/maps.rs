//! Loads the program and fills its maps.

use std::collections::BTreeMap;
use std::net::IpAddr;

use aya::maps::{HashMap, MapData};
use aya::programs::{ProgramError, Xdp};
use aya::{Ebpf, EbpfLoader, VerifierLogLevel};
use sluice_bpf_common::{
    GLOBAL_FACTOR, GLOBAL_STAMP, GLOBAL_TABLE, GROUP_FRAGMENT, GROUP_REDIRECT, GROUPS_MAX, GroupKey, GroupKeyV6,
    MAP_COUNTERS, MAP_GROUPS, MAP_GROUPS_V6, MAP_SHARED, MAP_SOCKETS, PROGRAM, PROGRAM_FRAGS, REASON_SLOTS,
    STAMP_MONOTONIC, STAMP_OFF, STAMP_SOFTWARE, TABLE_EMPTY, TABLE_SLOTS, group_key, group_key_v6, table_slot,
};

use super::error::{BpfError, is_verdict, load_error, map_error, program_error, refusal};
use super::shared::{self, SharedWords};
use super::{Destination, XdpSettings};

/// The entries of the two maps of groups.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct GroupEntries {
    v4: BTreeMap<GroupKey, u32>,
    pub(super) v6: BTreeMap<GroupKeyV6, u32>,
}

/// The maps' entries: each destination, and each address once, to count frames that cannot be captured.
pub(super) fn group_entries(destinations: &[Destination]) -> Result<GroupEntries, BpfError> {
    let mut entries = GroupEntries::default();
    for destination in destinations {
        let Destination { address, port } = *destination;
        if port == 0 || address.is_unspecified() {
            return Err(BpfError::Destinations(format!("{destination}: address and port must not be 0")));
        }
        for (port, flag) in [(port, GROUP_REDIRECT), (0, GROUP_FRAGMENT)] {
            match address {
                IpAddr::V4(address) => entries.v4.insert(group_key(address.octets(), port), flag),
                IpAddr::V6(address) => entries.v6.insert(group_key_v6(address.octets(), port), flag),
            };
        }
    }
    if destinations.is_empty() {
        return Err(BpfError::Destinations("none given: the program would not capture anything".into()));
    }
    for (family, count) in [("IPv4", entries.v4.len()), ("IPv6", entries.v6.len())] {
        if count > GROUPS_MAX as usize {
            let message = format!(
                "{count} entries for {family} (each address takes one more), but the program has room for {GROUPS_MAX}"
            );
            return Err(BpfError::Destinations(message));
        }
    }
    Ok(entries)
}

/// Factors that are tried for the table. With 96 random destinations, one in 90 gives each a slot.
const FACTORS_TRIED: usize = 1_000;

/// The IPv4 destinations that the program finds without a map.
pub(super) struct Table {
    factor: u64,
    slots: [GroupKey; TABLE_SLOTS],
}

impl Table {
    /// The table with the most destinations.
    pub(super) fn new(entries: &GroupEntries) -> Table {
        let keys: Vec<GroupKey> =
            entries.v4.iter().filter(|(_, flag)| **flag == GROUP_REDIRECT).map(|(key, _)| *key).collect();
        let (mut best, mut best_taken) = (Table { factor: 1, slots: [TABLE_EMPTY; TABLE_SLOTS] }, 0);
        // Powers of an odd number: 2^64 divided by the golden ratio.
        let factors = std::iter::successors(Some(1_u64), |factor| Some(factor.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        for factor in factors.skip(1).take(FACTORS_TRIED) {
            if best_taken == keys.len() {
                break;
            }
            let mut slots = [TABLE_EMPTY; TABLE_SLOTS];
            let is_new =
                |key: &&GroupKey| std::mem::replace(&mut slots[table_slot(**key, factor)], **key) == TABLE_EMPTY;
            let taken = keys.iter().filter(is_new).count();
            if taken > best_taken {
                (best, best_taken) = (Table { factor, slots }, taken);
            }
        }
        best
    }
}

/// What is fixed when the program is loaded.
#[derive(Clone, Copy)]
pub(super) struct MapSizes<'a> {
    pub(super) queues: u32,
    pub(super) groups_v6: usize,
    pub(super) table: &'a Table,
}

pub(super) struct Loaded {
    pub(super) ebpf: Ebpf,
    /// The `STAMP_…` value that the kernel has accepted.
    pub(super) stamp: u32,
    /// The kernel's reason against timestamps.
    pub(super) no_timestamps: Option<String>,
}

/// Loads the program in the first variant that the kernel accepts: the usual one, that for old kernels, or one without timestamps.
///
/// The switch is a constant for the verifier, which therefore does not check the disabled branches.
pub(super) fn load_program(object: &[u8], sizes: MapSizes<'_>, settings: &XdpSettings) -> Result<Loaded, BpfError> {
    let name = program_name(settings);
    let mut no_timestamps = None;
    for stamp in [STAMP_SOFTWARE, STAMP_MONOTONIC].into_iter().filter(|_| settings.stamp) {
        let mut ebpf = load_maps(object, sizes, stamp)?;
        match xdp(&mut ebpf, name)?.load() {
            Ok(()) => return Ok(Loaded { ebpf, stamp, no_timestamps: None }),
            Err(ProgramError::LoadError { io_error, verifier_log }) if is_verdict(&io_error) => {
                no_timestamps = Some(format!("the kernel answers {}", refusal(&io_error, &verifier_log.to_string())));
            }
            Err(error) => return Err(program_error(error)),
        }
    }
    let mut ebpf = load_maps(object, sizes, STAMP_OFF)?;
    xdp(&mut ebpf, name)?.load().map_err(program_error)?;
    Ok(Loaded { ebpf, stamp: STAMP_OFF, no_timestamps })
}

/// Maps the shared words of a loaded program.
pub(super) fn share_words(ebpf: &mut Ebpf, queues: u32) -> Result<SharedWords, BpfError> {
    let failed = |source| BpfError::Kernel { what: "sharing the clock with the XDP program".into(), source };
    SharedWords::new(&take(ebpf, MAP_SHARED)?, queues).map_err(failed)
}

/// Creates the object's maps with the given `sizes`, and sets its switch.
pub(super) fn load_maps(object: &[u8], sizes: MapSizes<'_>, stamp: u32) -> Result<Ebpf, BpfError> {
    let queues = sizes.queues;
    let mut loader = EbpfLoader::new();
    // No statistics: they would follow the reason of a refusal, and their lines differ between kernels.
    loader.verifier_log_level(VerifierLogLevel::DEBUG);
    loader.map_max_entries(MAP_SOCKETS, queues).map_max_entries(MAP_COUNTERS, queues * REASON_SLOTS);
    loader.map_max_entries(MAP_SHARED, shared::word_count(queues));
    // A map needs memory for all entries at once, and cannot have 0 entries.
    loader.map_max_entries(MAP_GROUPS_V6, sizes.groups_v6.max(1) as u32);
    loader.override_global(GLOBAL_STAMP, &stamp, true);
    loader.override_global(GLOBAL_FACTOR, &sizes.table.factor, true);
    loader.override_global(GLOBAL_TABLE, &sizes.table.slots[..], true);
    loader.load(object).map_err(load_error)
}

pub(super) fn fill_groups(ebpf: &mut Ebpf, entries: &GroupEntries) -> Result<(), BpfError> {
    fill(ebpf, MAP_GROUPS, &entries.v4)?;
    fill(ebpf, MAP_GROUPS_V6, &entries.v6)
}

fn fill<K: aya::Pod>(ebpf: &mut Ebpf, map: &'static str, entries: &BTreeMap<K, u32>) -> Result<(), BpfError> {
    let mut groups: HashMap<MapData, K, u32> = HashMap::try_from(take(ebpf, map)?).map_err(map_error)?;
    for (key, flags) in entries {
        groups.insert(key, flags, 0).map_err(map_error)?;
    }
    Ok(())
}

pub(super) fn take(ebpf: &mut Ebpf, name: &'static str) -> Result<aya::maps::Map, BpfError> {
    ebpf.take_map(name).ok_or_else(|| BpfError::Object(format!("it has no map {name}")))
}

pub(super) fn xdp<'a>(ebpf: &'a mut Ebpf, name: &str) -> Result<&'a mut Xdp, BpfError> {
    let program = ebpf.program_mut(name).ok_or_else(|| BpfError::Object(format!("it has no program {name}")))?;
    program.try_into().map_err(|_| BpfError::Object(format!("{name} is not an XDP program")))
}

/// The name of the program for these settings.
pub(super) fn program_name(settings: &XdpSettings) -> &'static str {
    if settings.multi_buffer { PROGRAM_FRAGS } else { PROGRAM }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn destination(to: &str) -> Destination {
        to.parse::<SocketAddr>().expect("an address and port").into()
    }

    #[test]
    fn each_address_takes_one_more_entry_for_what_cannot_be_captured() {
        let [v4, v6] =
            ["239.1.1.1", "[ff3e::1234]"].map(|group| [1, 2].map(|port| destination(&format!("{group}:{port}"))));
        let entries = group_entries(&[v4, v6].concat()).expect("four destinations");
        let flags = [(0, GROUP_FRAGMENT), (1, GROUP_REDIRECT), (2, GROUP_REDIRECT)];
        assert_eq!(entries.v4, flags.map(|(port, flag)| (group_key([239, 1, 1, 1], port), flag)).into());
        let group = [0xff, 0x3e, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x12, 0x34];
        assert_eq!(entries.v6, flags.map(|(port, flag)| (group_key_v6(group, port), flag)).into());
    }

    #[test]
    fn each_destination_of_a_large_feed_has_a_slot_and_no_fragment_entry_has_one() {
        let to = |group: u16| destination(&format!("233.43.{}.{}:{}", 202 + group / 48, group % 48, 11_101 + group));
        let entries = group_entries(&(0..96).map(to).collect::<Vec<_>>()).expect("96 destinations");
        let table = Table::new(&entries);
        for (key, flag) in entries.v4 {
            assert_eq!(table.slots[table_slot(key, table.factor)] == key, flag == GROUP_REDIRECT);
        }
    }

    #[test]
    fn a_key_is_laid_out_as_the_frame_is() {
        let address: [u8; 16] = std::array::from_fn(|at| at as u8);
        let bytes: Vec<u8> = group_key_v6(address, 0x1234).iter().flat_map(|word| word.to_ne_bytes()).collect();
        assert_eq!(bytes, [&address[..], &[0x12, 0x34, 0, 0]].concat());
    }

    #[test]
    fn impossible_destinations_are_refused() {
        assert!(group_entries(&[]).is_err());
        for (group, family) in [("239.1.1.1", "IPv4"), ("[ff3e::1]", "IPv6")] {
            assert!(group_entries(&[destination(&format!("{group}:0"))]).is_err());
            let many: Vec<Destination> =
                (1..=GROUPS_MAX as u16).map(|port| destination(&format!("{group}:{port}"))).collect();
            let message = group_entries(&many).expect_err("one too many").to_string();
            assert!(message.contains(&format!("4097 entries for {family}")), "{message}");
            assert!(group_entries(&many[1..]).is_ok());
        }
        for unspecified in ["0.0.0.0:1", "[::]:1"] {
            assert!(group_entries(&[destination(unspecified)]).is_err());
        }
    }
}
