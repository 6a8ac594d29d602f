//! Interfaces that hand a native XDP program to their ports, as a bond does. `run`, `check --here` and `doctor` all use this.

use sluice_runtime::config::{AttachMode, Interface, Stamp, ZeroCopy};

/// Why an interface works only in the generic path, and the configuration that is faster.
pub struct OnlyGeneric {
    /// A key of the section excludes the generic path.
    pub is_refused: bool,
    pub cause: String,
    pub remedy: String,
}

/// `None` if the section asks for the generic path.
pub fn only_generic(section: &Interface, ports: &[String]) -> Option<OnlyGeneric> {
    if section.mode == AttachMode::Generic {
        return None;
    }
    let keys = [
        (section.mode == AttachMode::Native, "mode = \"native\""),
        (section.zero_copy == ZeroCopy::Require, "zero_copy = \"require\""),
        (section.stamp == Stamp::Hardware, "stamp = \"hardware\""),
    ];
    let keys: Vec<&str> = keys.into_iter().filter_map(|(is_set, key)| is_set.then_some(key)).collect();
    let (effect, lead) = match keys.is_empty() {
        true => ("sluice takes the generic path, which copies every frame", "for the full rate,".into()),
        false => ("no frame would reach sluice", format!("remove {}, or", keys.join(" and "))),
    };
    let of_port =
        |port: &String| format!("; [[interface]] name = \"{port}\" with [[feed.side]] interface = \"{port}\"");
    Some(OnlyGeneric {
        is_refused: !keys.is_empty(),
        cause: format!("it hands a native XDP program to its ports, so {effect}"),
        remedy: format!(
            "{lead} capture each port as a side with the same groups{}. If the switch divides the groups among the ports, as with 802.3ad, keep this interface and set mode = \"generic\"",
            ports.iter().map(of_port).collect::<String>()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_excludes_the_generic_path_is_refused() {
        let of = |mode| only_generic(&Interface { mode, ..Interface::new("bond0".into()) }, &["eth1".into()]);
        let refused =
            [AttachMode::Generic, AttachMode::Auto, AttachMode::Native].map(|mode| Some(of(mode)?.is_refused));
        assert_eq!(refused, [None, Some(false), Some(true)]);
        let remedy = of(AttachMode::Native).expect("it is refused").remedy;
        assert!(
            remedy.starts_with("remove mode = \"native\", or") && remedy.contains("interface = \"eth1\". If"),
            "{remedy}"
        );
    }
}
