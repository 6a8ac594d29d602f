//! A reload that was refused, or that needs a restart, is a warning until the file equals the running settings.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::{CONTROL, Config, Publisher, Run, done, emitted, get, output, workspace};
use crate::support::command::text;
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::wait;

/// The health reasons that a reload has caused.
fn reasons(status: &Value) -> Vec<&str> {
    let all = status["health"]["reasons"].as_array().expect("reasons");
    all.iter().filter_map(|reason| reason["reason"].as_str()).filter(|label| label.starts_with("reload_")).collect()
}

#[test]
fn a_reload_without_effect_is_a_warning() {
    netns::run(|| {
        let (folder, port) = (workspace(), Veth::new("a", 1, 1500));
        let (directory, feed) = (folder.path(), "link = 1024\nside_timeout = \"1h\"");
        let config = Config { sides: vec![&port.inside], feed, ..Config::default() };
        let mut run = Run::start(directory, &config);
        Raw::sender(&port.outside).send(&Publisher::new(7, 10).frame(1));
        run.until("the side is live", |status| emitted(status) == 1 && status["health"]["healthy"] == true);

        let mut larger = config.clone();
        larger.groups.push("239.192.0.2:10378".into());
        let cases = [
            (larger.text(), "reload_incomplete", "need a restart: feed \"deep\".side \"A\": groups"),
            (config.text().replacen("cpu = ", "cpu = 999 # was ", 1), "reload_refused", "cpu: is 999"),
            (config.text().replace("link =", "lnk ="), "reload_refused", "lnk"),
            (config.text().replace("segment =", "zsdt = 1\nqqqq ="), "reload_refused", " … (and 1 more)"),
        ];
        for (file, reason, words) in cases {
            std::fs::write(directory.join("config.toml"), file).expect("writable");
            run.signal(Signal::SIGHUP);
            run.logs("SIGHUP: ");
            run.until(reason, |status| {
                let is_warning = reasons(status) == [reason] && status["overview"]["level"] == "warn";
                is_warning && status["health"]["reasons"].to_string().contains(&words.replace('"', "\\\""))
            });
            wait("a balancer keeps the server", || get("/healthz").is_ok() && get("/readyz").is_ok());

            let stat = done(directory, &["stat", "--control", CONTROL]);
            assert!(stat.contains(words) && !stat.contains("nothing is wrong"), "{stat}");
            let sample = format!("sluice_health_reasons{{reason=\"{reason}\"}} 1");
            assert!(get("/metrics").expect("metrics").contains(&sample));
        }

        // This is the unit's second `ExecReload=`.
        let check = || output(directory, &["run", "config.toml", "--explain"]).status.code();
        assert_eq!(check(), Some(2));
        assert!(text(&output(directory, &["stat", "config.toml"]).stderr).contains("give --control"));

        config.write(directory);
        run.signal(Signal::SIGHUP);
        run.until("the warning ends", |status| reasons(status).is_empty());
        assert_eq!(check(), Some(0));
        run.stop();
    });
}
