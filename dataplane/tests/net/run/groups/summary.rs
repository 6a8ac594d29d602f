//! The length of `stat` does not depend on the number of healthy queues and channels.

use super::*;

#[test]
fn stat_of_a_healthy_feed_fits_in_20_lines_and_a_loss_comes_first() {
    netns::run(|| {
        const CHANNELS: usize = 100;
        let folder = workspace();
        let mut exchange = Exchange::with_queues(CHANNELS, 16);
        exchange.interface = "ring = 256\nframes = 2560\nzero_copy = \"off\"";
        let run = exchange.capture(folder.path(), "side_timeout = \"60s\"\nstreams_max = 128\nwindow = 256", &[]);
        // Every second channel misses a packet on line B, which is usual within a day.
        for (round, sides) in [BOTH, &[0], BOTH].into_iter().enumerate() {
            for channel in 0..CHANNELS {
                exchange.send(channel, 1, if channel % 2 == 0 { sides } else { BOTH });
            }
            run.until("all messages", |status| emitted(status) == ((round + 1) * CHANNELS) as u64);
        }
        let stat = || done(folder.path(), &["stat", "config.toml"]);
        let short = until("all is well", || Some(stat()).filter(|text| text.starts_with("Nothing is lost")));
        assert!(short.lines().count() <= 20, "{short}");
        assert_has(&short, &["feed deep: 300 messages merged", "--details"]);
        assert_eq!(run.status()["capture"]["queues"].as_array().expect("a list").len(), 32);
        let full = done(folder.path(), &["stat", "config.toml", "--details"]);
        assert_has(&full, &["Is anything lost?", "rx dropped", "last packet", "message balance"]);

        exchange.send(0, 2, &[]);
        exchange.send(0, 1, BOTH);
        let loss = "Losing data: feed deep: 2 messages lost on every side";
        until("the loss is the first line", || stat().starts_with(loss).then_some(()));
        run.stop();
    });
}
