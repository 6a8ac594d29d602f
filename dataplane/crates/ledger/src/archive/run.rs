//! The run that stored ledgers belong to. Generated ledgers of two runs are never joined.

use std::fmt;

use sha2::{Digest, Sha256};

/// Longest description of a source.
pub const SOURCE_BYTES_MAX: usize = 400;

/// A run of ledgers without gaps, from one source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// A UUID. A source that does not continue after the stored ledgers gets a new one.
    pub id: [u8; 16],
    /// See [`network_of`]; zeros if the source has no network.
    pub network: [u8; 8],
    /// Number of the run in its directory, from 1.
    pub epoch: u64,
    /// The first ledger of the run.
    pub start: u32,
    /// Description of the source, at most [`SOURCE_BYTES_MAX`] bytes.
    pub source: String,
}

impl fmt::Display for Run {
    /// As clients see it: the UUID, and the network if there is one.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.id.iter().enumerate() {
            if matches!(index, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        if self.network != [0; 8] {
            f.write_str("; net=")?;
            self.network.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        }
        Ok(())
    }
}

/// UUID and network from the text of a run; `None` if [`Run`] does not write it so.
pub fn run_parts(text: &str) -> Option<([u8; 16], [u8; 8])> {
    fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
        let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect::<Option<_>>()?;
        let bytes: Vec<u8> = digits.chunks(2).filter(|two| two.len() == 2).map(|two| two[0] << 4 | two[1]).collect();
        (digits.len() == 2 * N).then(|| bytes.try_into().ok()).flatten()
    }
    let (id, network) = match text.split_once("; net=") {
        Some((id, network)) => (id, hex(network)?),
        None => (text, [0; 8]),
    };
    let run = Run { id: hex(&id.replace('-', ""))?, network, epoch: 0, start: 0, source: String::new() };
    (run.to_string() == text).then_some((run.id, run.network))
}

/// The first 8 bytes of the SHA-256 of a network's passphrase; zeros without one.
pub fn network_of(passphrase: Option<&str>) -> [u8; 8] {
    let Some(passphrase) = passphrase else { return [0; 8] };
    let digest = Sha256::digest(passphrase.as_bytes());
    digest.first_chunk().copied().expect("a digest has 32 bytes")
}

/// Whether both networks are known, and differ.
pub(super) fn are_different(one: &[u8; 8], other: &[u8; 8]) -> bool {
    one != other && *one != [0; 8] && *other != [0; 8]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_the_beginning_of_its_hash() {
        // SHA-256 of the public network's passphrase, as every Stellar SDK has it: 7ac33997544e3175…
        let public = network_of(Some("Public Global Stellar Network ; September 2015"));
        assert_eq!(public, [0x7a, 0xc3, 0x39, 0x97, 0x54, 0x4e, 0x31, 0x75]);
        assert_eq!(network_of(None), [0; 8]);
    }
}
