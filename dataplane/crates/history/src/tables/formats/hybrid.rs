//! Small numbers in the "Run Length Encoding / Bit-Packing Hybrid" of Parquet's "Encodings.md".

/// Most values after one head. Then the head has one byte, as with other writers.
const PACKED_MAX: usize = 63 * 8;

/// Twice the length as a number in ULEB128, then the value in whole bytes.
pub(super) fn push_run(out: &mut Vec<u8>, value: u32, rows: u32, bits: u32) {
    let mut head = u64::from(rows) << 1;
    while head >= 0x80 {
        out.push(head as u8 | 0x80);
        head >>= 7;
    }
    out.push(head as u8);
    out.extend_from_slice(&value.to_le_bytes()[..bits.div_ceil(8) as usize]);
}

/// Eight equal values begin a run. Other values are packed in groups of eight.
pub(super) fn push_values(out: &mut Vec<u8>, mut values: &[u32], bits: u32) {
    let is_run = |group: &[u32]| group.iter().fold(0, |other, value| other | (value ^ group[0])) == 0;
    while let Some(&first) = values.first() {
        let most = &values[..values.len().min(PACKED_MAX)];
        let length = match most.chunks(8).position(is_run) {
            Some(0) => {
                let rows = values.iter().take_while(|value| **value == first).count();
                push_run(out, first, rows as u32, bits);
                rows
            }
            groups => {
                let packed = &most[..groups.map_or(most.len(), |groups| 8 * groups)];
                push_packed(out, packed, bits);
                packed.len()
            }
        };
        values = &values[length..];
    }
}

/// Values of one bit that are packed already.
pub(super) fn push_bits(out: &mut Vec<u8>, bytes: &[u8]) {
    for groups in bytes.chunks(PACKED_MAX / 8) {
        out.push((groups.len() as u8) << 1 | 1);
        out.extend_from_slice(groups);
    }
}

/// Each value begins at the lowest free bit. Zeros fill the last group.
fn push_packed(out: &mut Vec<u8>, values: &[u32], bits: u32) {
    let groups = values.len().div_ceil(8);
    out.push((groups as u8) << 1 | 1);

    // Each value writes the whole word, so no branch depends on the bits.
    let (mut at, end) = (out.len(), out.len() + groups * bits as usize);
    out.resize(end + 8, 0);
    let (mut word, mut filled) = (0_u64, 0);
    for value in values {
        word |= u64::from(*value) << filled;
        filled += bits;
        out[at..at + 8].copy_from_slice(&word.to_le_bytes());
        at += filled as usize / 8;
        word >>= filled & !7;
        filled %= 8;
    }
    out.truncate(end);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_specification_has_its_bytes() {
        let mut out = Vec::new();
        push_values(&mut out, &[0, 1, 2, 3, 4, 5, 6, 7], 3);
        assert_eq!(out, [3, 0b1000_1000, 0b1100_0110, 0b1111_1010]);
    }
}
