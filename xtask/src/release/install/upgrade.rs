//! Upgrades the package over a configuration that the new version refuses, and over one that it accepts.

use super::root::Root;

const CONFIG: &str = "/etc/sluice/sluice.toml";
const WARNING: &str = "sluice: WARNING: the new version has not accepted /etc/sluice/sluice.toml";

/// Upgrades twice, and returns both outputs: with a refused file, and with the present one. Both upgrades must succeed.
fn twice(root: &Root, upgrade: impl Fn() -> Result<String, String>) -> Result<[String; 2], String> {
    root.shell(&format!("cp {CONFIG} /run/accepted.toml; sed -i '1i no_such_setting = 1' {CONFIG}"))?;
    let refused = upgrade()?;
    root.shell(&format!("cat /run/accepted.toml >{CONFIG}; rm /run/accepted.toml"))?;
    let accepted = upgrade()?;

    for part in ["no_such_setting", WARNING] {
        has(&refused, part, true)?;
        has(&accepted, part, false)?;
    }
    Ok([refused, accepted])
}

fn has(output: &str, part: &str, is_wanted: bool) -> Result<(), String> {
    if output.contains(part) == is_wanted {
        return Ok(());
    }
    Err(format!("the upgrade must {} \"{part}\":\n{output}", if is_wanted { "print" } else { "not print" }))
}

/// No systemd runs.
pub fn offline(root: &Root, upgrade: impl Fn() -> Result<String, String>) -> Result<(), String> {
    root.shell(&format!("install -m 640 -g sluice /usr/share/sluice/config/first-start.toml {CONFIG}"))?;
    twice(root, upgrade).map(drop)
}

/// The process must keep running, and only an accepted file gets the advice to restart it.
pub fn beside_the_service(root: &Root) -> Result<(), String> {
    let process = || root.output("systemctl is-active sluice; systemctl show --property=MainPID sluice");
    let before = process()?;
    let [refused, accepted] = twice(root, || root.output("dpkg --force-unsafe-io --install sluice_*.deb"))?;

    has(&refused, "do not restart it", true)?;
    has(&refused, "systemctl restart", false)?;
    has(&accepted, "systemctl restart", true)?;
    if process()? != before {
        return Err("the upgrade has restarted the service".into());
    }
    Ok(())
}
