//! Several connections for one subscription.

use super::client::answered;
use super::*;

/// A client for several connections. The first one has an answer with this run and offer.
fn offered(range: Range, flows: usize, run: &str, offer: &str) -> (Client, Url) {
    let mut client = Client::with_flows(range, Limits::default(), flows).expect("zstd");
    let url = Url::parse("ws://h:1").expect("a URL");
    client.connect(&url, None, [3; 24]);
    answer_line(&mut client, 0, run, offer);
    (client, url)
}

/// Answers the request of a connection. Returns the target of the request.
fn answer_line(client: &mut Client, flow: usize, run: &str, offer: &str) -> String {
    let request = String::from_utf8(client.line(flow).output().to_vec()).expect("text");
    client.line(flow).sent(request.len());
    let parsed = http::parse_request(request.as_bytes()).expect("HTTP").expect("complete");
    let accept = http::judge_upgrade(&parsed).expect("an upgrade");
    let head = http::upgrade_response(&accept, &[("Sluice-Run", run), ("Sluice-Flows", offer)]);
    client.line(flow).feed(&head);
    parsed.target.to_string()
}

/// The frames of the last ledger for connection `flow` of `flows`.
fn shared_out(world: &World, flow: usize, flows: usize) -> Vec<u8> {
    let messages = world.ledgers.flow().expect("a flow").messages();
    let last = messages.len() - 1;
    let carried = |at: usize| at == 0 || at == last || (at - 1) % flows == flow;
    let carried = messages.iter().enumerate().filter(|(at, _)| carried(*at));
    carried.flat_map(|(_, message)| message.frame().to_vec()).collect()
}

#[test]
fn the_client_requests_as_many_connections_as_the_server_offers() {
    let offer = "max=3; id=00000000000000ab";
    let (mut client, url) = offered(range(7, 9), 8, RUN, offer);
    assert_eq!(client.lines(), 1, "not before the answer is read");
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.lines(), 3);
    for flow in 1..3 {
        client.connect_flow(flow, &url, None, [4; 24]);
        let target = answer_line(&mut client, flow, RUN, offer);
        assert_eq!(target, format!("/stream?flow={flow}&flows=3&id=00000000000000ab&start=7&end=9"));
    }
    // For the newest ledger the others wait for the first BEGIN.
    let (mut client, url) = offered(Range::TIP, 2, RUN, offer);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.lines(), 1);
    client.line(0).feed(Encoded::begin(&Begin { sequence: 40, emit_start_ns: 5 }).frame());
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.lines(), 2);
    client.connect_flow(1, &url, None, [4; 24]);
    let target = answer_line(&mut client, 1, RUN, offer);
    assert_eq!(target, "/stream?flow=1&flows=2&id=00000000000000ab&start=40");
    // One connection needs no offer, and a server without an offer gets one connection.
    let (_, request) = answered(range(7, 9), |accept| http::upgrade_response(accept, &[]));
    assert!(!request.contains("flows"), "{request}");
    let (mut client, _) = offered(range(7, 9), 4, RUN, "max=1; id=ab");
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.lines(), 1);
    for offer in ["max=3", "max=3; id=a b", "id=ab"] {
        let (mut client, _) = offered(range(7, 9), 4, RUN, offer);
        let error = client.advance().expect_err("no such offer");
        assert_eq!(error, ClientError::Offer { value: offer.into() });
    }
}

#[test]
#[ignore = "slow"]
fn connections_in_any_order_give_each_ledger_once() {
    for seed in 0..200_u64 {
        let mut world = World::new();
        let flows = 2 + seed as usize % 3;
        let offer = "max=4; id=ab";
        let (mut client, url) = offered(range(1, 3), flows, RUN, offer);
        assert!(matches!(client.advance(), Ok(Advanced::Wait)));
        let mut unsent: Vec<Vec<u8>> = vec![Vec::new(); flows];
        for sequence in 1..=3 {
            world.ledger(sequence);
            unsent.iter_mut().enumerate().for_each(|(flow, bytes)| bytes.extend(shared_out(&world, flow, flows)));
        }
        let (mut random, mut connected, mut got) = (seed.wrapping_mul(2) + 1, 1, Vec::new());
        while got.len() < 3 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let flow = (random >> 40) as usize % flows;
            if flow >= connected {
                client.connect_flow(connected, &url, None, [4; 24]);
                answer_line(&mut client, connected, RUN, offer);
                connected += 1;
                continue;
            }
            let piece = ((random >> 20) as usize % 9_000).min(unsent[flow].len());
            let piece: Vec<u8> = unsent[flow].drain(..piece).collect();
            client.line(flow).feed(&piece);
            while client.advance().unwrap_or_else(|error| panic!("seed {seed}: {error}")) == Advanced::Ledger {
                let ledger = client.ledger().expect("verified");
                assert!(ledger.bytes == world.ledger_bytes(ledger.sequence) && ledger.is_live(), "seed {seed}");
                got.push(ledger.sequence);
            }
        }
        assert_eq!(got, [1, 2, 3], "seed {seed}");
        assert_eq!(client.advance(), Ok(Advanced::Done));
    }
}

#[test]
fn connections_with_two_runs_or_a_lost_subscription_begin_again() {
    let offer = "max=2; id=ab";
    let (mut client, url) = offered(range(7, 9), 2, RUN, offer);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    client.connect_flow(1, &url, None, [4; 24]);
    answer_line(&mut client, 1, "another", offer);
    let error = client.advance().expect_err("another run");
    assert!(matches!(error, ClientError::FlowsApart) && error.is_retryable(), "{error}");
    // The server no longer knows the subscription: the client begins a new one.
    let (mut client, url) = offered(range(7, 9), 2, RUN, offer);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    client.connect_flow(1, &url, None, [4; 24]);
    client.line(1).feed(&http::refusal_response(&http::Refusal::new(409, "no such subscription")));
    let error = client.advance().expect_err("refused");
    assert!(error.is_retryable(), "{error}");
    client.connect(&url, None, [5; 24]);
    assert_eq!(client.lines(), 1);
}

#[test]
fn if_parts_do_not_fit_together_the_client_uses_one_connection() {
    let offer = "max=2; id=ab";
    let (mut client, url) = offered(range(1, 0), 2, RUN, offer);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    client.connect_flow(1, &url, None, [4; 24]);
    answer_line(&mut client, 1, RUN, offer);
    let (mut world, mut other) = (World::new(), World::new());
    other.chunker = Chunker::new(ChunkSizes::new(5000, None).expect("a cut"));
    world.ledger(1);
    other.ledger(1);
    // Connection 1 has a chunk of the ledger. Then the server's source begins again, and cuts the ledger into other chunks.
    let begun = world.ledgers.flow().expect("a flow").messages();
    let first: Vec<u8> = [&begun[0], &begun[2]].iter().flat_map(|message| message.frame().to_vec()).collect();
    client.line(1).feed(&first);
    client.line(1).feed(&shared_out(&other, 1, 2));
    client.line(0).feed(&shared_out(&world, 0, 2));
    let error = client.advance().expect_err("they do not fit together");
    assert!(matches!(error, ClientError::Mixed { sequence: 1, .. }) && error.is_retryable(), "{error}");
    // The client then uses one connection. If the parts do not fit there, the server is wrong.
    client.connect(&url, None, [5; 24]);
    assert!(!String::from_utf8_lossy(client.line(0).output()).contains("flows="));
    answer_line(&mut client, 0, RUN, offer);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.lines(), 1);
    let end = other.ledgers.flow().expect("a flow").messages().last().expect("an end");
    [&begun[0], &begun[1], end].iter().for_each(|message| client.line(0).feed(message.frame()));
    let error = client.advance().expect_err("it does not fit");
    assert!(!error.is_retryable(), "{error}");
    // It keeps to one connection until a ledger has come.
    client.connect(&url, None, [6; 24]);
    assert!(!String::from_utf8_lossy(client.line(0).output()).contains("flows="));
}
