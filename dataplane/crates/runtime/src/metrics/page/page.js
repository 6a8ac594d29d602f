// The status page: polls /status and /history once a second and shows them. The verdict and the answers come from "overview".
// Whatever comes from outside (names, session ids, addresses) is put in as text, never as markup.
"use strict";
(() => {
  const POLL_MS = 1000;
  // An answer may wait 0.2 s for the arbiters; beyond this sluice does not answer.
  const ANSWER_MS_MAX = 4000;
  // A rate in the topology is the mean over so many samples.
  const RATE_SAMPLES = 5;
  // The seconds between two marks of a time axis.
  const CHART_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 180];
  // The number of colours. More lines in one chart are shown as their sum.
  const LINES_MAX = 4;
  const STREAMS_MAX = 1000;
  // From so many streams or groups on there is a filter.
  const FILTER_FROM = 9;
  const TOPICS = ["losses", "groups", "sides", "followers", "disk", "access", "day", "earlier"];
  // The parts of a card that are updated in place. A table is replaced, because its headings hold its rows for sorting.
  const UPDATED_TAGS = ["UL", "LI", "DL", "DD", "P"];

  // The last samples for the topology: their time, process, and the count of each node.
  const history = [];
  let tabName = "sluice";
  let latest = null;
  let answered = null;
  let failure = null;
  let asking = false;
  let chosenCommand = null;
  let edges = [];
  let served = "[]";

  // --- building ------------------------------------------------------------------------------------------------------

  const at = (id) => document.getElementById(id);

  // Gives a node these children, and replaces only what differs. So the user's selection stays, unless its own text changes.
  function update(node, children) {
    const present = [...node.childNodes];
    children.forEach((next, index) => {
      const old = present[index];
      if (!old) node.append(next);
      else if (old.isEqualNode(next)) return;
      else if (UPDATED_TAGS.includes(old.nodeName) && old.cloneNode().isEqualNode(next.cloneNode())) update(old, [...next.childNodes]);
      else old.replaceWith(next);
    });
    present.slice(children.length).forEach((old) => old.remove());
  }

  function fill(id, ...children) {
    const node = at(id);
    const focused = node.contains(document.activeElement) && document.activeElement.dataset.focus;
    update(node, [...make("div", {}, ...children).childNodes]);
    if (focused) [...node.querySelectorAll("[data-focus]")].find((own) => own.dataset.focus === focused)?.focus({ preventScroll: true });
  }

  // Fills a part of the page. Without content its section is left out.
  function section(id, children, inner = id) {
    at(id).hidden = !children.length;
    fill(inner, ...children);
  }

  // --- words ---------------------------------------------------------------------------------------------------------

  const count = (value) => (Number.isFinite(value) ? value.toLocaleString("en-US") : "–");
  const list = (value) => (Array.isArray(value) ? value : []);
  const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);
  const field = (name, value, more = {}) => [count(value), { "data-field": name, "data-value": String(value), ...more }];
  const loss = (name, value) => field(name, value, value > 0 ? { class: "bad" } : {});
  const matches = (text, wanted) => text.toLowerCase().includes(wanted.toLowerCase());
  const digits = (value) => String(Number(value.toPrecision(3)));

  function scaled(value, units, step) {
    let unit = 0;
    while (Math.abs(value) >= step && unit < units.length - 1) {
      value /= step;
      unit += 1;
    }
    return `${digits(value)} ${units[unit]}`.trim();
  }

  const bytes = (value) => (Number.isFinite(value) ? scaled(value, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"], 1024) : "–");
  const short = (value) => scaled(value, ["", "k", "M", "G"], 1000);
  const nanos = (value) => (value === 0 ? "0" : scaled(value, ["ns", "µs", "ms", "s"], 1000));

  // A percentile of a histogram: from 2^42 ns on all share the last bucket (measure/histogram.rs).
  const LONGEST_NS = 2 ** 42;
  function percentile(summary, value) {
    if (!summary.samples) return "–";
    return Math.abs(value) < LONGEST_NS ? nanos(value) : `${value > 0 ? "> " : "< -"}${nanos(LONGEST_NS)}`;
  }

  function lasting(seconds) {
    const whole = Math.floor(seconds);
    if (whole < 120) return `${whole} s`;
    if (whole < 7200) return `${Math.floor(whole / 60)} min`;
    return whole < 172800 ? `${Math.floor(whole / 3600)} h` : `${Math.floor(whole / 86400)} days`;
  }

  // A store or a ledger archive can have no limits.
  const bound = (value, words) => (Number.isFinite(value) ? words(value) : "none");

  const feedsOf = (status) => list(status.capture?.feeds);
  const streamsOf = (feed) => list(feed.report?.streams);
  const addresses = (of) => [...new Set(list(of.groups).filter(Boolean))];
  // An IPv4 address with its port stays on one line. A longer text may need two.
  const groupText = (address) => make("span", address.length > "255.255.255.255:65535".length ? {} : { class: "whole" }, address);
  const groupCell = (of) => make("span", { class: "groups" }, ...addresses(of).map(groupText));

  // --- the verdict and the answers -----------------------------------------------------------------------------------

  function summary(status) {
    const { health, overview, appliance } = status;
    const state = at("state");
    state.textContent = !health.healthy ? "unhealthy" : health.ready ? "healthy" : health.stage === "running" ? "not ready" : health.stage;
    state.className = `badge ${health.healthy ? "warn" : "bad"}`;
    // A healthy process can lose messages, so only the verdict may say that all is well.
    state.hidden = health.healthy && health.ready;
    fill("about", appliance ? `sluice ${appliance.version}, process ${appliance.pid}, up ${lasting(appliance.uptime_seconds)}` : "");
    fill("verdict", overview.verdict);
    at("summary").className = overview.level;
    const host = status.process?.host;
    tabName = host ? `${host} · sluice` : "sluice";
    fill("name", host || "sluice");
    document.title = overview.level === "good" ? tabName : `${tabName}: ${overview.verdict}`;
    fill("reasons", ...list(overview.notes).map(({ state, detail }) => make("li", {}, `${detail}: ${state}`)));
  }

  // `isInVerdict`: the verdict has the subject and the state already.
  function answerRow({ level, subject, state, detail, cause, next_step, manual }, isInVerdict) {
    const advice = [
      ...(cause ? [make("dt", {}, "Cause"), make("dd", {}, cause)] : []),
      ...(next_step ? [make("dt", {}, "Next"), make("dd", {}, next_step, " ", make("span", { class: "manual dim" }, manual ?? ""))] : []),
    ];
    const facts = isInVerdict ? [make("strong", {}, detail ? `Yes, ${detail}.` : "Yes.")] : [
      make("strong", {}, subject), " ", make("span", { class: `state ${level}` }, state), " ", make("span", { class: "detail dim" }, detail),
    ];
    return make("li", { "data-level": level }, ...facts, advice.length ? make("dl", {}, ...advice) : "");
  }

  // The status has the worst row first. The feeds keep that order, but the sides of a feed stay in their configured order: A, then B.
  function inSideOrder(rows, feeds) {
    const subjects = feeds.map(({ feed, sides }) => list(sides).map((side) => `${feed} side ${side}`));
    const ofSameFeed = ({ subject }) => subjects.find((own) => own.includes(subject)) ?? [subject];
    const order = rows.flatMap(ofSameFeed);
    return [...rows].sort((a, b) => order.indexOf(a.subject) - order.indexOf(b.subject));
  }

  // A card has its rows, or without rows its answer. It is left out if the verdict or the table of groups says the same.
  function answers(status) {
    const { overview, last_days: lastDays } = status;
    const isDayProved = list(lastDays).every(({ verdict }) => verdict === "complete" || verdict === "closed");
    for (const topic of TOPICS) {
      const found = list(overview.answers).find((answer) => answer.topic === topic);
      const rows = topic === "sides" ? inSideOrder(list(found?.rows), feedsOf(status)) : list(found?.rows);
      const isShown = found && (rows.length || topic === "followers" || (topic === "losses" && overview.level !== "good"));
      // Only a proved day is green.
      const isNeutral = (level) => topic === "earlier" || (topic === "day" && level === "good" && !isDayProved);
      const items = rows.map((row) => answerRow(isNeutral(row.level) ? { ...row, level: "none" } : row, topic === "losses" && rows.length === 1));
      at(topic).dataset.level = rows.length && !isNeutral(found.level) ? found.level : "none";
      section(topic, isShown ? [
        make("h2", {}, found.question), rows.length ? make("ul", { class: "rows" }, ...items) : make("p", {}, found.answer),
      ] : []);
    }
  }

  function gaps({ gaps: all, older_gap_messages: older }) {
    const today = new Date().toISOString().slice(0, 10);
    const time = (text) => make("span", {},
      text.startsWith(today) ? "" : `${text.slice(0, 10)} `, text.slice(11, 19), make("span", { class: "fraction" }, text.slice(19, 23)));
    const isLinked = (gap) => /^https?:\/\//.test(gap.search);
    // Without a search page, a gap leads to the command that shows it.
    const sequences = (gap) => {
      const text = make("span", {}, ...(gap.first === gap.last ? [] : [`${gap.first}..`, make("wbr")]), String(gap.last));
      if (isLinked(gap)) return make("a", { href: gap.search, target: "_blank", rel: "noopener", title: "Search the store" }, text);
      return gap.command ? make("button", { class: "link", value: gap.command, title: "Show the command for this gap" }, text) : text;
    };
    // The network team asks for the group. Without one, the stream names the place.
    const place = (gap) => [addresses(gap).length ? groupCell(gap) : gap.stream, { title: `${gap.feed}: ${gap.stream}` }];
    const rows = all.map((gap) => [time(gap.time), place(gap), sequences(gap), count(gap.messages)]);
    const command = (all.find((gap) => gap.command === chosenCommand) ?? all.find((gap) => !isLinked(gap)))?.command;
    section("gaps", all.length ? [
      make("h2", {}, "Last gaps"), table(["UTC", "groups", "#range", "#lost"], rows),
      older ? make("p", { class: "dim" }, `and older gaps with ${count(older)} message${older === 1 ? "" : "s"}`) : "",
      command ? make("p", { class: "command" }, make("code", {}, command)) : "",
    ] : []);
  }

  // --- charts --------------------------------------------------------------------------------------------------------

  // Round values that enclose the range.
  function ticks(low, high, base = 1) {
    const rough = Math.max(high - low, 2) / 3 / base;
    const power = 10 ** Math.floor(Math.log10(rough));
    const step = base * power * [1, 2, 5, 10].find((factor) => factor * power >= rough);
    const [first, last] = [Math.floor(low / step), Math.ceil(Math.max(high, low + 1) / step)];
    return Array.from({ length: last - first + 1 }, (_, index) => (first + index) * step);
  }

  // At most five powers of ten that enclose the range.
  function decades(low, high) {
    const [first, last] = [Math.floor(Math.log10(low)), Math.ceil(Math.log10(high))];
    const step = Math.ceil((last - first) / 4);
    return Array.from({ length: Math.ceil((last - first) / step) + 1 }, (_, index) => 10 ** (first + index * step));
  }

  // lines: [name, points], each point [x from 0 to 1, value]. marks: [x, label]. words: the text of a value.
  function chart(title, lines, marks, words, kind = "") {
    const [left, right, top, bottom] = [54, 312, 8, 98];
    const values = lines.flatMap(([, points]) => points.map(([, value]) => value));
    const highest = Math.max(0, ...values);
    const lowest = Math.min(...values);
    const isLogarithmic = kind === "latency" && lowest > 0 && highest > 30 * lowest;
    const scale = isLogarithmic ? decades(lowest, highest) : ticks(Math.min(0, lowest), highest, words === bytes ? 1024 ** Math.floor(Math.log2(highest + 1) / 10) : 1);
    const place = isLogarithmic ? Math.log10 : Number;
    const [low, high] = [place(scale[0]), place(scale.at(-1))];
    const x = (share) => (left + share * (right - left)).toFixed(1);
    const y = (value) => (bottom - ((place(value) - low) / (high - low)) * (bottom - top)).toFixed(1);
    const svg = make("svg", { viewBox: "0 0 330 118", role: "img", "aria-label": title },
      ...scale.flatMap((value) => [
        make("path", { class: value === 0 ? "axis" : "grid", d: `M${left} ${y(value)}H${right}` }),
        make("text", { class: "y", x: left - 6, y: y(value) }, words(value)),
      ]),
      make("path", { class: "axis", d: `M${left} ${top}V${bottom}` }),
      ...marks.flatMap(([share, label]) => [
        make("path", { class: "axis", d: `M${x(share)} ${bottom}v4` }), make("text", { class: "x", x: x(share), y: bottom + 16 }, label),
      ]),
      ...lines.map(([, points], index) =>
        make("polyline", { class: `line${index}`, points: points.map(([share, value]) => `${x(share)},${y(value)}`).join(" ") })));
    const legend = lines.length > 1 ? lines.map(([name], index) => make("span", { class: `key line${index}` }, name)) : [];
    return make("figure", { class: `chart ${kind}` }, make("figcaption", {}, title, ...legend), svg);
  }

  // A chart of the server's history. It is as long as the history, so a young process fills it too.
  function overTime(title, { age_seconds: ages, lines }, id, words) {
    const own = list(lines).filter((line) => line.chart === id).map((line) => [line.name, line.per_second]);
    if (!own.length) return null;
    const shown = own.length > LINES_MAX ? [["all", ages.map((_, index) => sum(own, ([, rates]) => rates[index]))]] : own;
    const seconds = Math.max(ages[0], 2);
    const points = (rates) => rates.map((rate, index) => [1 - ages[index] / seconds, rate]);
    const step = CHART_STEPS.find((length) => seconds < 4 * length) ?? seconds;
    const marks = [1, 2, 3].map((index) => index * step).filter((age) => age <= seconds).map((age) => [1 - age / seconds, `-${age < 60 ? `${age} s` : `${age / 60} min`}`]);
    const hasLoss = id === "lost" && shown.some(([, rates]) => rates.some(Boolean));
    return chart(title, shown.map(([name, rates]) => [name, points(rates)]), [...marks, [1, "now"]], words, hasLoss ? "loss" : "");
  }

  // The percentiles of some histograms together. share: from x to the share of the samples.
  function percentiles(histograms, share) {
    const buckets = histograms.flatMap(list).sort((a, b) => a[0] - b[0]);
    const total = sum(buckets, ([, samples]) => samples);
    let [index, seen] = [0, 0];
    return Array.from({ length: total ? 61 : 0 }, (_, step) => {
      while (index < buckets.length - 1 && seen + buckets[index][1] < share(step / 60) * total) seen += buckets[index++][1];
      return [step / 60, buckets[index][0]];
    }).filter(([, value]) => Math.abs(value) < LONGEST_NS);
  }

  function latencyCharts(feed, prefix) {
    const [streams, sides] = [streamsOf(feed), list(feed.sides)];
    const ofSide = (index) => percentiles(streams.map((stream) => stream.sides[index]?.capture_minus_send_buckets), (x) => 1 - 10 ** (-3 * x));
    const lines = sides.slice(0, LINES_MAX).map((name, index) => [name, ofSide(index)]).filter(([, points]) => points.length);
    const lead = percentiles(streams.map((stream) => stream.lead_buckets), (x) => 0.05 + 0.9 * x);
    return [
      lines.length && chart(`${prefix}Capture − send time`, lines, [[0.1, "p50"], [1 / 3, "p90"], [2 / 3, "p99"], [1, "p99.9"]], nanos, "latency"),
      lead.length && chart(`${prefix}Lead of ${sides[0]} over ${sides[1]}`, [["", lead]], [[0, "p5"], [2 / 9, "p25"], [0.5, "p50"], [7 / 9, "p75"], [1, "p95"]], nanos),
    ];
  }

  function charts(status, rates) {
    const feeds = feedsOf(status);
    const all = [
      overTime("Messages a second", rates, "messages", short),
      overTime("Lost messages a second", rates, "lost", short),
      ...feeds.flatMap((feed) => latencyCharts(feed, feeds.length > 1 ? `${feed.feed}: ` : "")),
      !feeds.length && overTime("Mirrored records a second", rates, "mirrored", short),
      overTime("Ledger bytes a second", rates, "ledger_bytes", bytes),
    ];
    section("charts", all.filter(Boolean));
  }

  // --- channels ------------------------------------------------------------------------------------------------------

  // The states of a channel's side, each with a sign that needs no colour.
  const SIGNS = { fine: "✓", late: "◷", losing: "▲", silent: "✕", idle: "–" };

  function sideState(feed, group, late) {
    const side = feed.sides.indexOf(group.side);
    // A group is only called silent beside live ones of its side.
    const isSideSilent = feed.expects_packets && !feed.sides_live[side] && !feed.sides_ended[side] && group.state !== "ended";
    if (group.state === "silent" || isSideSilent) return "silent";
    if (group.losing) return "losing";
    if (late.has(`${side} ${group.channel}`)) return "late";
    return group.state === "live" ? "fine" : "idle";
  }

  // The configured channels of a feed, each as its groups with their states.
  function channelsOf(feed) {
    // A stream knows only the groups that had sent when it began, which may be those of the early side.
    const channelOf = new Map(list(feed.groups).map((group) => [group.address, group.channel]));
    const late = new Set(streamsOf(feed).filter((stream) => stream.recent_lead?.late).map((stream) => {
      const side = "AB".indexOf(stream.recent_lead.late);
      return `${side} ${channelOf.get(stream.groups[side] ?? stream.groups.find(Boolean))}`;
    }));
    const all = [];
    for (const side of list(feed.sides)) {
      for (const group of list(feed.groups).filter((own) => own.side === side)) (all[group.channel] ??= []).push({ ...group, shown: sideState(feed, group, late) });
    }
    return all.filter(Boolean);
  }

  function channelCell(own) {
    const text = `Channel ${own[0].channel}: ${own.map(({ side, address, shown }) => `side ${side} (${address}) is ${shown}`).join(", ")}`;
    const heard = own.find((group) => group.packets > 0) ?? own[0];
    return make("button", { class: "cell", value: heard.address, title: text, "aria-label": text, "data-focus": own[0].address },
      make("span", { class: "dim" }, String(own[0].channel)), ...own.map(({ shown }) => make("span", { "data-state": shown }, SIGNS[shown])));
  }

  // One cell for each channel, always at the same place.
  function channels(feeds) {
    const live = feeds.map((feed) => [feed, channelsOf(feed)]).filter(([, own]) => own.length);
    const all = live.flatMap(([, own]) => own);
    const faults = ["silent", "losing", "late"].map((state) => [all.filter((own) => own.some(({ shown }) => shown === state)).length, state]);
    fill("channel-count", [`${count(all.length)} channel${all.length === 1 ? "" : "s"}`, ...faults.filter(([some]) => some).map((fault) => fault.join(" "))].join(", "));
    fill("channel-key", "Each side, A first:", ...Object.entries(SIGNS).flatMap(([state, sign]) => [" ", make("span", { "data-state": state }, `${sign} ${state}`)]));
    section("channels", live.flatMap(([feed, own]) => [...(live.length > 1 ? [make("h3", {}, feed.feed)] : []), ...own.map(channelCell)]), "channel-cells");
  }

  // Filters both tables by a group. A second click shows all rows again.
  function showChannel(address) {
    const wanted = at("filter").value === address ? "" : address;
    for (const filter of ["filter", "group-filter"]) at(filter).value = wanted;
    streams(feedsOf(latest));
    groups(latest);
    // A channel without any packet has no stream.
    if (wanted) at(at("stream-rows").querySelector("tbody tr") ? "streams" : "group-list").scrollIntoView({ block: "nearest" });
  }

  // --- groups --------------------------------------------------------------------------------------------------------

  // One row for each group and side. Each feed has its worst groups first.
  function groups(status) {
    const all = feedsOf(status).flatMap((feed) => list(feed.groups).map((group, rank) => ({ ...group, feed: feed.feed, rank })));
    all.sort((a, b) => (b.state === "silent") - (a.state === "silent") || a.rank - b.rank);
    const wanted = at("group-filter").value.trim();
    const rows = all.filter(({ feed, address, state }) => matches(`${feed} ${address} ${state}`, wanted)).map((group) => [
      group.feed, groupCell({ groups: [group.address] }), group.side,
      group.state === "silent" ? [group.channel_silent ? "silent on every side" : "silent", { class: "warn" }] : group.state,
      count(group.packets), count(group.lost), group.age_seconds === null ? "none" : `${lasting(group.age_seconds)} ago`,
    ]);
    at("group-filter").hidden = all.length < FILTER_FROM && !wanted;
    fill("group-count", `${count(all.length)} group${all.length === 1 ? "" : "s"}, ${count(all.filter(({ state }) => state === "live").length)} live`);
    section("group-list", all.length ? [table(["feed", "group", "side", "state", "#packets", "#missing", "#last packet"], rows)] : [], "group-rows");
  }

  // --- streams -------------------------------------------------------------------------------------------------------

  // One row for each stream, in the order of "sluice top": the current ones first, and among them the worst.
  function streams(feeds) {
    const all = feeds.flatMap((feed) => {
      const silent = new Set(list(feed.groups).filter(({ state }) => state === "silent").map(({ address }) => address));
      return streamsOf(feed).map((stream) => ({
        feed, stream, isSilent: addresses(stream).some((address) => silent.has(address)), missing: sum(stream.sides, (side) => side.lost),
      }));
    });
    all.sort((a, b) => b.stream.current - a.stream.current || b.stream.gap - a.stream.gap || b.isSilent - a.isSilent || b.missing - a.missing
      || a.stream.closed - b.stream.closed || byName.compare(a.stream.stream, b.stream.stream));
    const wanted = at("filter").value.trim();
    const shown = all.filter(({ feed, stream }) => matches(`${feed.feed} ${stream.stream} ${addresses(stream).join(" ")}`, wanted));
    const letters = Array.from({ length: Math.max(0, ...feeds.map((feed) => list(feed.sides).length)) }, (_, index) => String.fromCharCode(65 + index));
    // Many protocols have no send time.
    const hasLatency = all.some(({ stream }) => stream.sides.some((side) => side.capture_minus_send.samples));
    const hasRecent = all.some(({ stream }) => stream.recent_lead);
    const recent = ({ recent_lead: lead }) => (lead ? [nanos(lead.mean_ns), lead.late ? { class: "warn" } : {}] : "–");
    const row = ({ feed, stream }) => {
      const name = `stream/${stream.stream}`;
      const ofSides = (cell) => letters.map((letter, index) => (index < feed.sides.length && stream.sides[index] ? cell(stream.sides[index], letter) : "–"));
      return [
        feed.feed, `${stream.stream}${stream.closed ? " (closed)" : ""}`, groupCell(stream), field(`${name}/emitted`, stream.unique + stream.late_fill),
        loss(`${name}/gap`, stream.gap - (stream.not_running ?? 0)), `${count(list(stream.gaps).length)}${stream.truncated ? "+" : ""}`,
        ...ofSides((side, letter) => field(`${name}/${letter}/lost`, side.lost)), count(stream.late),
        ...(hasRecent ? [recent(stream)] : []), percentile(stream.lead_a_over_b, stream.lead_a_over_b.p50_ns),
        ...(hasLatency ? ofSides((side) => percentile(side.capture_minus_send, side.capture_minus_send.p99_ns)) : []),
      ];
    };
    const columns = ["feed", "stream", "groups", "#messages", "#lost", "#gaps", ...letters.map((letter) => `#missing on ${letter}`), "#late",
      ...(hasRecent ? ["#A leads now"] : []), "#A leads, p50", ...(hasLatency ? letters.map((letter) => `#${letter} latency, p99`) : [])];
    const losing = all.filter(({ stream }) => stream.gap > 0).length;
    fill("stream-count", `${count(all.length)} stream${all.length === 1 ? "" : "s"}${losing && all.length > 1 ? `, ${count(losing)} with losses` : ""}`);
    at("filter").hidden = all.length < FILTER_FROM && !wanted;
    section("streams", all.length ? [table(columns, shown.map(row), STREAMS_MAX)] : [], "stream-rows");
  }

  // --- folded parts --------------------------------------------------------------------------------------------------

  // The rate and the total of a node.
  function rateText(id) {
    const [first, last] = [history[0], history.at(-1)];
    const [before, now] = [first.counts.get(id), last.counts.get(id)];
    if (!now) return ["–", "nothing counted yet"];
    const total = now.unit === "B" ? bytes(now.count) : `${count(now.count)} ${now.unit}`;
    if (!before || first === last || now.count < before.count) return ["…", total];
    const rate = (now.count - before.count) / ((last.at - first.at) / 1000);
    return [now.unit === "B" ? `${bytes(rate)}/s` : `${short(rate)} ${now.unit}/s`, total];
  }

  function topology(appliance) {
    const nodes = list(appliance?.nodes);
    edges = list(appliance?.edges);
    const names = new Map(nodes.map((node) => [node.id, node.name]));
    const columns = [0, 1, 2, 3].map((column) => make("div", { class: "column" }, ...nodes
      .filter((node) => node.column === column)
      .map((node) => {
        const [now, total] = rateText(node.id);
        const to = edges.filter(([from]) => from === node.id).map(([, end]) => names.get(end) || end);
        const card = make("div", { class: "node", "data-node": node.id },
          make("div", { class: "kind" }, node.core ? `${node.kind}, core ${node.core}` : node.kind),
          make("div", {}, node.name), make("div", { class: "rate" }, now), make("div", { class: "dim" }, total));
        if (to.length) card.append(make("div", { class: "to" }, `→ ${to.join(", ")}`));
        return card;
      })));
    section("topology", nodes.length ? columns : [], "columns");
    draw();
  }

  // The lines between the cards, where they stand beside one another.
  function draw() {
    const around = at("flow").getBoundingClientRect();
    const cards = new Map([...document.querySelectorAll("[data-node]")].map((card) => [card.dataset.node, card.getBoundingClientRect()]));
    const lines = edges.map(([from, to]) => {
      const [a, b] = [cards.get(from), cards.get(to)];
      if (!a || !b) return null;
      const [x1, y1] = [a.right - around.left, a.top + a.height / 2 - around.top];
      const [x2, y2] = [b.left - around.left, b.top + b.height / 2 - around.top];
      const middle = (x1 + x2) / 2;
      return make("path", { d: `M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}` });
    });
    fill("lines", ...lines.filter(Boolean));
  }

  function balance(capture) {
    const equations = list(capture?.conservation);
    if (!equations.length) return section("balance", [], "equations");
    const terms = (pairs) => pairs.map(([name, value]) => `${name.replace("data_segments", "packets")} ${count(value)}`).join(" + ");
    const total = make("strong", { "data-field": "residue", "data-value": capture.residue }, count(capture.residue));
    return section("balance", [
      make("p", {}, "Difference in total: ", total, ". It must be 0 when no message is on its way."),
      table(["of", "equation", "left", "right", "#difference"], equations.map(({ of, name, left, right, residue }) => [of, name, terms([left]), terms(right), count(residue)])),
    ], "equations");
  }

  // A search box for each store whose server is known. It is made once: a user may be writing in it.
  function searches(all) {
    const servers = all.filter((store) => store.search).map((store) => [store.store, store.search]);
    if (JSON.stringify(servers) === served) return;
    served = JSON.stringify(servers);
    at("search").hidden = !servers.length;
    fill("searches", ...servers.map(([name, server]) => make("div", {}, make("h3", {}, `Search in ${name}`),
      searchBox(new URLSearchParams(), (asked) => window.open(new URL(`?${asked}`, server), "_blank", "noopener")))));
  }

  function counters(status) {
    const { ring, ledger } = status;
    const [feeds, stores] = [feedsOf(status), list(status.stores)];
    const age = (seconds) => (Number.isFinite(seconds) ? `${seconds.toFixed(1)} s` : "never");
    const limits = ({ bytes_max, age_seconds_max, free_bytes_min }) =>
      `retain ${bound(bytes_max, bytes)}, retain_age ${bound(age_seconds_max, lasting)}, free_min ${bound(free_bytes_min, bytes)}`;
    const tables = [
      [["feed", "#merged", "#duplicates", "#held", "#published"], feeds.map((feed) => [
        feed.feed, field(`feed/${feed.feed}/emitted`, sum(streamsOf(feed), (stream) => stream.unique + stream.late_fill)),
        count(sum(streamsOf(feed), (stream) => stream.duplicate)), count(sum(streamsOf(feed), (stream) => stream.held)), count(feed.published),
      ])],
      [["store", "#stored", "#lost", "#in flight", "#durable up to", "#written", "#segments", "#on the disk", "#deleted", "limits"], stores.map((store) => [
        store.store, field(`store/${store.store}/stored`, store.stored), loss(`store/${store.store}/lost`, store.lost), count(store.in_flight),
        count(store.durable_arrival), bytes(store.written_bytes), count(store.kept_segments), bytes(store.kept_bytes), bytes(store.deleted_bytes), limits(store.bounds),
      ])],
      [["store", "lost", "cause"], stores.flatMap((store) => list(store.losses).slice(-5).map(({ stream, first, last, cause }) => [store.store, `${stream} ${first}..${last}`, cause]))],
      [["of", "note"], [
        ...feeds.flatMap((feed) => list(feed.findings).map((finding) => [`feed ${feed.feed}`, finding.line])),
        ...stores.flatMap((store) => list(store.told).slice(-5).map((line) => [`store ${store.store}`, line])),
      ]],
      [["mirror", "by", "#next", "#lag", "#naks", "#repaired", "#last heard"], list(ring?.mirror).map((mirror) => [
        mirror.name, mirror.transport, field(`mirror/${mirror.name}/next`, mirror.next), field(`mirror/${mirror.name}/lag`, mirror.lag),
        count(mirror.naks), count(mirror.repaired_records), age(mirror.heartbeat_age_seconds),
      ])],
      [["ring server", "ring", "address", "#head", "#connections", "#naks", "#gaps"], list(ring?.serve).map((serve) => [
        serve.name, serve.ring, serve.address ?? "–", field(`serve/${serve.name}/head`, serve.head), count(serve.connections), count(serve.naks), count(serve.gaps),
      ])],
      [["ring server", "mirror", "by", "#next"], list(ring?.serve).flatMap((serve) => list(serve.sessions).map((session) => [
        serve.name, session.peer, session.delivery ?? "handshake", count(session.next),
      ]))],
      [["ledgers on", "run", "#oldest", "#latest", "#durable up to", "#compression", "#sent", "#on its way"], ledger ? [[
        ledger.address ?? "–", ledger.run, count(ledger.oldest), field("ledger/latest", ledger.latest), count(ledger.durable),
        ledger.compression_ratio ? `${ledger.compression_ratio.toFixed(2)} : 1` : "–", bytes(ledger.sent_bytes), bytes(ledger.sending_bytes),
      ]] : []],
    ];
    section("counters", tables.filter(([, rows]) => rows.length).map(([columns, rows]) => table(columns, rows)), "counter-tables");
  }

  function host({ overview, appliance }) {
    const cores = list(appliance?.cores).map((core) => [core.name, core.cpu ?? "any", core.idle, list(core.workers).join(", ") || "no worker"]);
    const lines = list(overview.process).map((line) => make("p", {}, line));
    section("host", [...lines, ...(cores.length ? [table(["core", "#cpu", "idle", "workers"], cores)] : [])], "process");
  }

  function show(status, rates) {
    summary(status);
    answers(status);
    gaps(status.overview);
    channels(feedsOf(status));
    charts(status, rates);
    groups(status);
    streams(feedsOf(status));
    searches(list(status.stores));
    topology(status.appliance);
    counters(status);
    balance(status.capture);
    host(status);
  }

  // --- polling -------------------------------------------------------------------------------------------------------

  function remember(status) {
    const process = status.appliance?.pid;
    if (history.length && history.at(-1).process !== process) history.length = 0;
    const counts = new Map(list(status.overview.counts).map(({ id, count, unit }) => [id, { count, unit }]));
    history.push({ at: performance.now(), process, counts });
    if (history.length > RATE_SAMPLES + 1) history.shift();
    latest = status;
  }

  // Shows a message while the process does not answer.
  function showSilence() {
    const silent = at("silent");
    silent.hidden = failure === null;
    document.body.classList.toggle("stale", failure !== null);
    if (failure === null) return;
    document.title = `${tabName}: no answer`;
    at("summary").className = "";
    fill("verdict", "The present state is unknown.");
    const since = answered === null ? "It has not answered yet." : `Its last answer came ${lasting((Date.now() - answered) / 1000)} ago; the numbers below are that old.`;
    silent.textContent = `sluice does not answer (${failure}). ${since}`;
    const state = at("state");
    state.textContent = "no answer";
    state.className = "badge bad";
    state.hidden = false;
  }

  async function poll() {
    const stop = new AbortController();
    const timer = setTimeout(() => stop.abort(), ANSWER_MS_MAX);
    try {
      const both = await Promise.all(["status", "history"].map(async (path) => {
        const answer = await fetch(path, { signal: stop.signal, cache: "no-store" });
        if (!answer.ok) throw new Error(`status ${answer.status}`);
        return answer.json();
      }));
      [answered, failure] = [Date.now(), null];
      return both;
    } catch (error) {
      failure = error.name === "AbortError" ? `no answer within ${ANSWER_MS_MAX / 1000} s` : error.message;
      return null;
    } finally {
      clearTimeout(timer);
      showSilence();
    }
  }

  // A hidden page requests nothing.
  async function run() {
    setTimeout(run, POLL_MS);
    if (document.hidden || asking) return;
    asking = true;
    const both = await poll();
    asking = false;
    if (both === null) return;
    remember(both[0]);
    // A button that is replaced while it is pressed gets no click.
    if (!document.querySelector("button:active")) show(...both);
  }

  addEventListener("resize", draw);
  at("topology").addEventListener("toggle", draw);
  at("gaps").addEventListener("click", ({ target }) => {
    // A click selects the command, and a newer gap must not replace it before it is copied.
    if (target.closest(".command")) chosenCommand = target.textContent;
    if (!target.closest("button.link")) return;
    chosenCommand = target.closest("button").value;
    getSelection().removeAllRanges();
    gaps(latest.overview);
  });
  at("channels").addEventListener("click", ({ target }) => target.closest("button") && showChannel(target.closest("button").value));
  at("group-filter").addEventListener("input", () => groups(latest));
  at("filter").addEventListener("input", () => streams(feedsOf(latest)));
  document.addEventListener("visibilitychange", () => {
    if (!document.hidden) history.length = 0;
  });
  run();
})();
