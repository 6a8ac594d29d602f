//! Finds the name that a user probably meant.

/// Shorter words are not treated as the beginning of a name.
const BEGINNING_MIN: usize = 3;

/// The most similar name, if one is similar enough. Ignores capital letters. Also finds the only name that begins with the word.
pub fn near(written: &str, names: &[String]) -> Option<String> {
    let (written, far) = (written.to_lowercase(), (written.len() / 3).clamp(1, 3));
    let distances = names.iter().map(|name| (strsim::levenshtein(&written, name), name));
    let nearest = distances.filter(|(distance, _)| *distance <= far).min().map(|(_, name)| name);
    let mut begun = names.iter().filter(|name| written.len() >= BEGINNING_MIN && name.starts_with(&written));
    nearest.or_else(|| begun.next().filter(|_| begun.next().is_none())).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_near() {
        let names = ["window".to_string(), "hold".into(), "link".into()];
        assert_eq!(near("windw", &names), Some("window".into()));
        assert_eq!(near("hodl", &names), None);
        assert_eq!(near("colour", &names), None);
        assert_eq!(near("LINK", &names), Some("link".into()));
        assert_eq!(near("win", &names), Some("window".into()));
    }
}
