//! Remembers why connections failed since the last ledger, so that each reason is logged once.

/// Most reasons that are remembered: a few for each server.
const REASONS_MAX: usize = 32;
/// The numbers after these words change with each attempt. rustls writes the second for a certificate's dates.
const BEFORE_CHANGING_NUMBERS: [&str; 2] = [" ledger ", " verification time "];

#[derive(Default)]
pub struct Reasons(Vec<String>);

impl Reasons {
    /// Notes a reason, which names its server. Returns whether it is new.
    pub fn is_new(&mut self, reason: &str) -> bool {
        let changing = BEFORE_CHANGING_NUMBERS.iter().filter_map(|words| reason.find(words)).min();
        let (fixed, rest) = reason.split_at(changing.unwrap_or(reason.len()));
        let key: String = fixed.chars().chain(rest.chars().filter(|c| !c.is_ascii_digit())).collect();
        let is_new = !self.0.contains(&key);
        if is_new {
            self.0.truncate(REASONS_MAX - 1);
            self.0.insert(0, key);
        }
        is_new
    }

    /// A ledger has come: each reason is new again.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
