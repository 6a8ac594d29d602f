//! The signature of a record type, as ringfire calculates it.

/// The record type's signature in the header: FNV-1a over its name without module paths, its size and its alignment.
/// Names and types of fields are not in it.
pub fn signature<T>() -> u64 {
    signature_of(std::any::type_name::<T>(), size_of::<T>(), align_of::<T>())
}

/// [`signature`] of a type that has this name in its producer's source.
pub fn signature_of(name: &str, size: usize, align: usize) -> u64 {
    let mut hash = Fnv::default();
    hash.add(without_paths(name).as_bytes());
    hash.add(&(size as u64).to_le_bytes());
    hash.add(&(align as u64).to_le_bytes());
    hash.0
}

/// FNV-1a, 64 bits.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Fnv(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

/// A type's name with every `module::` before it removed, inside of generics and arrays too.
fn without_paths(name: &str) -> String {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut short = String::new();
    let mut left = name;
    while let Some(first) = left.chars().next() {
        let word = left.find(|c| !part_of_word(c)).unwrap_or(left.len());
        let (kept, rest) = left.split_at(if word == 0 { first.len_utf8() } else { word });
        match (word, rest.strip_prefix("::")) {
            // A module's name, or the root's empty one.
            (1.., Some(rest)) => left = rest,
            _ if left.starts_with("::") => left = &left[2..],
            _ => {
                short.push_str(kept);
                left = rest;
            }
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ring::Geometry;

    #[repr(C)]
    struct Wrapped<T>(T);

    #[test]
    fn a_signature_is_that_of_the_peer() {
        assert_eq!(without_paths("a::b::Foo<c::Bar, [d::e::F; 8]>"), "Foo<Bar, [F; 8]>");
        assert_eq!(without_paths("[u64; 8]"), "[u64; 8]");
        assert_eq!(without_paths("::core::X"), "X");
        assert_eq!(signature::<[u64; 8]>(), ringfire::compute_layout_signature::<[u64; 8]>());
        assert_eq!(signature::<Wrapped<Geometry>>(), ringfire::compute_layout_signature::<Wrapped<Geometry>>());
        assert_eq!(signature::<()>(), ringfire::compute_layout_signature::<()>());
        type Tuple = (u8, [Wrapped<std::num::NonZeroU32>; 3]);
        assert_eq!(signature::<Tuple>(), ringfire::compute_layout_signature::<Tuple>());
    }
}
