//! Warnings for the user. Each one goes to standard error, and into a comment of the configuration.

use std::collections::BTreeMap;

use crate::appliance::output::clean;

#[derive(Default)]
pub struct Notes {
    warnings: Vec<String>,
    /// The groups that the configuration does not have, by reason.
    left_out: BTreeMap<String, Vec<String>>,
}

impl Notes {
    pub fn warn(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    pub fn leave_out(&mut self, group: impl ToString, why: impl Into<String>) {
        let (groups, group) = (self.left_out.entry(why.into()).or_default(), group.to_string());
        if !groups.contains(&group) {
            groups.push(group);
        }
    }

    pub fn lines(&self) -> impl Iterator<Item = String> {
        let left_out = self.left_out.iter().map(|(why, groups)| format!("left out {}: {why}", groups.join(", ")));
        self.warnings.iter().cloned().chain(left_out)
    }

    pub fn print(&self) {
        self.lines().for_each(|line| eprintln!("sluice: {}", clean(&line)));
    }
}
