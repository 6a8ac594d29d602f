// Draws the answer of /coverage: the verdict, the causes, and one bar for each channel.
"use strict";

// `link(text, parameters)` makes a link to another search.
function timeLine(report, link) {
  // A bar has at most this many pieces, for any number of spans. The shortest loss is wide enough to show its pattern.
  const CELLS = 100;
  const CHANNELS_MAX = 200;
  const SPANS_MAX = 100;
  const WARNINGS_MAX = 5;
  // The worst state in a cell wins.
  const states = [...report.causes, { cause: "complete", name: "complete" }, { cause: "none", name: "no data" }];
  const ranks = new Map(states.map((state, rank) => [state.cause, rank]));
  const [COMPLETE, NONE] = [ranks.get("complete"), ranks.get("none")];
  const [from, to] = report.times_ns ?? [0, 1];

  const time = (ns) => (ns < 0 || ns > 9.2e18 ? "" : new Date(Math.round(ns / 1e3) / 1e3).toISOString().slice(0, -1));
  const cell = (ns) => Math.max(0, Math.min(CELLS - 1, Math.floor(((ns - from) / (to - from || 1)) * CELLS)));
  const more = (count, most, unit) => (count > most ? [make("p", { class: "dim" }, `and ${count - most} more ${unit}: see /coverage`)] : []);

  function paint(cells, spans) {
    for (const span of spans) {
      for (let at = cell(span.from_ns); at <= cell(span.to_ns); at++) cells[at] = Math.min(cells[at], ranks.get(span.cause));
    }
    return cells;
  }

  function bar(cells) {
    const node = make("span", { class: "bar", "aria-hidden": "true" });
    for (let begin = 0, end = 1; end <= CELLS; end++) {
      if (cells[end] === cells[begin]) continue;
      const piece = make("span", { "data-cause": states[cells[begin]].cause, title: states[cells[begin]].name });
      piece.style.width = `${(100 * (end - begin)) / CELLS}%`;
      node.append(piece);
      begin = end;
    }
    return node;
  }

  // The spans by time. Of many, the worst ones.
  function spanTable(spans) {
    const shown = spans.sort((a, b) => ranks.get(a.cause) - ranks.get(b.cause)).slice(0, SPANS_MAX).sort((a, b) => a.from_ns - b.from_ns);
    const row = (span) => {
      const around = `${time(span.from_ns - 1e9)}..${time(span.to_ns + 1e9)}`;
      return [
        states[ranks.get(span.cause)].name,
        around === ".." ? "any" : link(`${time(span.from_ns)}..${time(span.to_ns)}`, { time: around }),
        span.stream ?? "",
        (span.first ?? span.last) === null ? "" : `${span.first ?? ""}..${span.last ?? ""}`,
        span.messages?.toLocaleString("en-US") ?? "",
        span.detail,
      ];
    };
    return [table(["state", "time", "stream", "#sequence numbers", "#messages", "detail"], shown.map(row)), ...more(spans.length, SPANS_MAX, "ranges")];
  }

  const ranksOf = (spans) => new Set(spans.map((span) => ranks.get(span.cause)));
  const [commonCells, commonRanks] = [paint(Array(CELLS).fill(NONE), report.spans), ranksOf(report.spans)];

  function withFaults(channel) {
    const all = [...new Set([...ranksOf(channel.spans), ...commonRanks, NONE])].sort((a, b) => a - b);
    return { ...channel, named: all.filter((rank, at) => at === 0 || rank < COMPLETE) };
  }

  function channelRow({ channel, groups, spans, named }) {
    const words = make("span", { class: named[0] < COMPLETE ? "words fault" : "words" }, named.map((rank) => states[rank].name).join(", "));
    // Operators know a channel by its groups. A store can lack them, and a channel without a stream has no other name.
    const session = groups && groups !== channel ? [make("span", { class: "session dim" }, channel)] : [];
    const name = make("span", { class: "name" }, groups || channel, ...session);
    const row = make("details", {}, make("summary", { class: "lane" }, name, bar(paint([...commonCells], spans)), words));
    row.addEventListener("toggle", () => row.append(...spanTable([...report.spans, ...spans])), { once: true });
    return row;
  }

  const key = ({ cause, name, total, next_step: next }) =>
    make("li", {}, make("span", { class: "swatch", "data-cause": cause }), make("b", {}, name), ...(total ? [`: ${total}. `, make("span", { class: "dim" }, `Next: ${next}.`)] : []));

  const isEmpty = !report.times_ns && !report.causes.length;
  const isGood = report.complete && !report.causes.length;
  const verdict = make("p", { class: `answer ${report.state === "incomplete" ? "bad" : isGood ? "good" : "warn"}` }, "headline" in report ? report.headline : report.verdict);
  if (isEmpty) return [verdict];
  const channels = report.channels.length ? report.channels : [{ channel: "all channels", groups: "", spans: [] }];
  const rows = channels.map(withFaults).sort((a, b) => a.named[0] - b.named[0]).slice(0, CHANNELS_MAX).map(channelRow);
  const ticks = (report.times_ns ?? []).map((ns) => make("span", {}, time(ns).slice(0, to - from < 1e10 ? 23 : 19).replace("T", " ")));
  return [
    verdict,
    make("div", { class: "lanes" }, make("div", { class: "lane dim" }, make("span", {}), make("span", { class: "ticks" }, ...ticks)), ...rows),
    ...more(channels.length, CHANNELS_MAX, "channels"),
    make("ul", {}, ...states.slice(0, NONE).map(key)),
    ...report.warnings.slice(0, WARNINGS_MAX).map((warning) => make("p", { class: "warn" }, warning)),
    ...more(report.warnings.length, WARNINGS_MAX, "warnings"),
  ];
}
