// The search page of a store: shows the first records of a selection, and links to files with all of them.
"use strict";
(() => {
  const ROWS = 100;
  const ROWS_MAX = 1000;
  // More of a body is left to the files.
  const BODY_DIGITS_MAX = 128;
  const FORMATS = [["CSV", "csv"], ["JSON lines", "jsonl"], ["pcapng", "pcapng"], ["pcap", "pcap"], ["Parquet", "parquet"], ["Arrow", "arrow"]];
  const COLUMNS = ["#arrival", "captured", "stream", "kind", "side", "#sequence", "#bytes", "body"];

  const at = (id) => document.getElementById(id);
  let running = new AbortController();

  function tell(words, isWrong) {
    at("told").textContent = words;
    at("told").className = isWrong ? "bad" : "";
  }

  function row(record) {
    const body = record.body.length > BODY_DIGITS_MAX ? `${record.body.slice(0, BODY_DIGITS_MAX)}…` : record.body;
    const sequence = record.last ? `${record.sequence}..${record.last}` : record.sequence;
    return [record.arrival, record.capture_time, record.stream, record.kind, record.side, sequence, record.bytes, body];
  }

  // Calls `take` with each line of an answer as it comes.
  async function eachLine(answer, take) {
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      lines.forEach(take);
    }
  }

  // A token goes into the links too, because a browser sends no other field with them.
  function files(asked, token) {
    const links = FORMATS.flatMap(([words, format]) => {
      const query = new URLSearchParams([...asked, ["format", format], ...(token ? [["token", token]] : [])]);
      return [" ", make("a", { href: `records?${query}`, download: "" }, words)];
    });
    at("files").replaceChildren("All records of this selection as a file:", ...links);
  }

  function offerPartial(asked) {
    const button = make("button", { type: "button" }, "Show what there is");
    button.addEventListener("click", () => search(new URLSearchParams([...asked, ["partial", "1"]])));
    at("files").replaceChildren(...(asked.has("partial") ? [] : [button]));
  }

  async function search(asked) {
    running.abort();
    running = new AbortController();
    const { signal } = running;
    history.replaceState(null, "", `?${asked}`);
    const limit = Math.min(Number(asked.get("limit")) || ROWS, ROWS_MAX);
    const selection = new URLSearchParams([...asked].filter(([name]) => name !== "limit"));
    const token = at("token").value;
    const found = [];
    tell("Searching…");
    at("files").replaceChildren();
    at("rows").replaceChildren();
    try {
      const query = new URLSearchParams([...selection, ["format", "jsonl"], ["numbers", "text"], ["limit", limit]]);
      const answer = await fetch(`records?${query}`, { signal, cache: "no-store", headers: token ? { Authorization: `Bearer ${token}` } : {} });
      if (answer.status === 401) {
        at("access").hidden = false;
        return tell("Enter a token of this server, then search again.", true);
      }
      if (!answer.ok) {
        tell((await answer.text()).trim(), true);
        return answer.status === 500 ? offerPartial(asked) : undefined;
      }
      await eachLine(answer, (line) => found.push(row(JSON.parse(line))));
      const count = found.length < limit ? `${found.length} records` : `The first ${found.length} records`;
      const note = answer.headers.get("Sluice-Note");
      if (asked.has("partial")) tell(`${count}, as far as the store has them. ${note ?? ""}`.trim(), true);
      else tell(note ?? count, Boolean(note));
    } catch (error) {
      if (signal.aborted) return undefined;
      tell(found.length ? `The answer was cut off after ${found.length} records.` : `The server does not answer (${error.message}).`, true);
      if (found.length) {
        at("rows").replaceChildren(table(COLUMNS, found, ROWS_MAX));
        return offerPartial(asked);
      }
    }
    files(selection, token);
    at("rows").replaceChildren(table(COLUMNS, found, ROWS_MAX));
    return undefined;
  }

  const asked = new URLSearchParams(location.search);
  at("box").replaceChildren(searchBox(asked, search));
  search(asked);
})();
