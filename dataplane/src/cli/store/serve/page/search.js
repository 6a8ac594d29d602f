// The search page of a store: shows the first records of a selection, and links to files with all of them.
"use strict";
(() => {
  const ROWS = 100;
  const ROWS_MAX = 1000;
  // More of a body is left to the files.
  const BODY_CHARACTERS_MAX = 128;
  // Fewer bytes are often printable by chance.
  const TEXT_BYTES_MIN = 4;
  const FORMATS = [["CSV", "csv"], ["JSON lines", "jsonl"], ["pcapng", "pcapng"], ["pcap", "pcap"], ["Parquet", "parquet"], ["Arrow", "arrow"]];
  const COLUMNS = ["#arrival", "captured", "stream", "kind", "side", "#sequence", "#bytes", "message"];
  // The own columns of a table that the page shows. The files have all.
  const OWN = { _time: "captured", _stream: "stream", _sequence: "sequence" };

  const at = (id) => document.getElementById(id);
  let running = new AbortController();

  function tell(words, isWrong) {
    at("told").textContent = words;
    at("told").className = isWrong ? "bad" : "";
  }

  const shown = (value) => (value !== null && typeof value === "object" ? JSON.stringify(value) : String(value ?? ""));
  const cut = (text) => (text.length > BODY_CHARACTERS_MAX ? `${text.slice(0, BODY_CHARACTERS_MAX)}…` : text);

  // A body of printable characters is text in quotes, so that nobody takes it for digits. Any other body stays hexadecimal.
  function body(digits) {
    const bytes = Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
    const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
    return bytes.length >= TEXT_BYTES_MIN && !/[\p{C}\uFFFD]/u.test(text) ? `"${cut(text)}"` : cut(digits);
  }

  // The server's warnings without their times and their next step, because the time line shows both.
  const totals = (note) => note?.replace(/[,:]? from [^;]*; next: GET \/coverage/g, "");

  // A decoded message as "trade: symbol=AWP price=6.6400".
  function message({ table: name, fields }) {
    if (name === "other") return body(fields.body);
    const pairs = Object.entries(fields).filter(([, value]) => value !== null).map(([field, value]) => `${field}=${shown(value)}`);
    return `${name}: ${pairs.join(" ")}`;
  }

  function ofRecords(records) {
    const row = (record) => {
      const lost = record.last ? `${BigInt(record.last) - BigInt(record.sequence) + 1n} missing` : "";
      const content = lost ? [lost, { class: "bad" }] : record.messages.map(message).join("; ") || body(record.body);
      const sequence = record.last ? `${record.sequence}..${record.last}` : record.sequence;
      return [record.arrival, record.capture_time, record.stream, record.kind, record.side, sequence, record.bytes, content];
    };
    return table(COLUMNS, records.map(row), ROWS_MAX);
  }

  function ofTable(rows) {
    const names = [...Object.keys(OWN), ...Object.keys(rows[0] ?? {}).filter((name) => !name.startsWith("_"))];
    const isNumber = (name) => rows.every((row) => /^(-?[0-9.]+)?$/.test(shown(row[name])));
    const columns = names.map((name) => (isNumber(name) ? "#" : "") + (Object.hasOwn(OWN, name) ? OWN[name] : name));
    return table(columns, rows.map((row) => names.map((name) => shown(row[name]))), ROWS_MAX);
  }

  function link(text, asked) {
    const node = make("a", { href: `?${new URLSearchParams(asked)}` }, text);
    // A new page would lose the token.
    node.addEventListener("click", (event) => {
      event.preventDefault();
      begin(new URLSearchParams(asked));
    });
    return node;
  }

  // The time line of the searched time or day.
  async function showCoverage(asked, options) {
    const question = new URLSearchParams([...asked].filter(([name]) => name === "time" || name === "day"));
    let content;
    try {
      const answer = await fetch(`coverage?${question}`, options);
      if (!answer.ok) throw new Error((await answer.text()).trim());
      content = timeLine(await answer.json(), link);
    } catch (error) {
      content = [make("p", { class: "bad" }, `The coverage is unknown: ${error.message}`)];
    }
    if (options.signal.aborted) return;
    at("coverage").replaceChildren(...content);
    at("coverage").hidden = false;
  }

  // The streams, times and tables of the store. A search works without them, so a failure needs no message.
  async function describeStore(headers) {
    const store = await fetch("streams", { headers }).then((answer) => answer.json()).catch(() => ({}));
    at("tables").replaceChildren(...(store.tables ?? []).map((name) => make("option", { value: name })));
    if (!store.streams) return;
    const time = (text) => (text ? `${text.slice(0, 10)} ${text.slice(11, 19)}` : "–");
    const count = (value) => value.toLocaleString("en-US");
    const row = (stream) => [
      link(stream.key, { stream: stream.key }), time(stream.time_min), time(stream.time_max),
      stream.first_sequence === null ? "–" : `${stream.first_sequence}..${stream.last_sequence}`, count(stream.data_records),
      stream.absent ? link(count(stream.absent), { stream: stream.key, gaps: 1 }) : "0",
    ];
    at("held").textContent = `The store has ${store.streams.length} stream${store.streams.length === 1 ? "" : "s"}, from ${time(store.time_min)} to ${time(store.time_max)} UTC`;
    at("streams").replaceChildren(table(["stream", "from", "to", "#sequence numbers", "#messages", "#missing"], store.streams.map(row), ROWS_MAX));
    at("store").hidden = false;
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
    const words = asked.has("partial") ? "What the store has" : "All records";
    at("files").replaceChildren(`${words} of this selection as a file:`, ...links);
  }

  // Whether the server knows before reading that the selection lacks messages. Damage that only the reading finds fails the search.
  async function isIncomplete(selection, options) {
    const answer = await fetch(`records?${new URLSearchParams([...selection, ["format", "jsonl"], ["limit", 0], ["partial", 1]])}`, options);
    await answer.text();
    return answer.headers.get("Sluice-Note")?.startsWith("The answer is incomplete") ?? false;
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
    const headers = token ? { Authorization: `Bearer ${token}` } : {};
    const [found, isTable] = [[], asked.has("table")];
    const show = () => at("rows").replaceChildren(isTable ? ofTable(found) : ofRecords(found));
    const unit = isTable ? "rows" : "records";
    tell("Searching…");
    at("coverage").hidden = true;
    at("files").replaceChildren();
    at("rows").replaceChildren();
    if (asked.has("time") && asked.has("day")) return tell("Fill in either the capture times or the trading day.", true);
    const options = { signal, cache: "no-store", headers };
    try {
      if (!selection.has("partial") && (await isIncomplete(selection, options))) selection.set("partial", 1);
      const query = new URLSearchParams([...selection, ["format", "jsonl"], ["numbers", "text"], ["limit", limit], ["fields", !isTable]]);
      const answer = await fetch(`records?${query}`, options);
      if (answer.status === 401) {
        at("access").hidden = false;
        return tell("Enter a token of this server, then search again.", true);
      }
      showCoverage(asked, options);
      if (at("store").hidden) describeStore(headers);
      if (!answer.ok) {
        tell((await answer.text()).trim(), true);
        return answer.status === 500 ? offerPartial(asked) : undefined;
      }
      await eachLine(answer, (line) => found.push(JSON.parse(line)));
      const count = found.length < limit ? `${found.length} ${unit}` : `The first ${found.length} ${unit}`;
      const note = totals(answer.headers.get("Sluice-Note"));
      if (selection.has("partial")) tell(`${count}, as far as the store has them. ${note ?? ""}`.trim(), true);
      else tell(note && found.length ? `${count}. Warning: ${note}` : note ?? count, Boolean(note));
    } catch (error) {
      if (signal.aborted) return undefined;
      tell(found.length ? `The answer was cut off after ${found.length} ${unit}.` : `The server does not answer (${error.message}).`, true);
      if (found.length) {
        show();
        return offerPartial(asked);
      }
    }
    files(selection, token);
    show();
    return undefined;
  }

  function begin(asked) {
    at("box").replaceChildren(searchBox(asked, search));
    search(asked);
  }

  // The link of a gap leads to its records, so these come before the panels about all channels.
  if (location.search.length > 1) at("coverage").before(at("records"));
  // As for the server, a "+" at the end of a symbol is no space: AIG+ is a warrant.
  const keepPlus = (list) => list.replace(/(?<![+=,]|%2[BC])\+(?=\+*(,|%2C|$))/gi, "%2B");
  begin(new URLSearchParams(location.search.replace(/[?&]symbol=[^&]*/g, keepPlus)));
})();
