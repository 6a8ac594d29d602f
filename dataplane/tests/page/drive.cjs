// Opens the status page of a running appliance and asserts what a person would see. Each part prints "ok NAME".
// node drive.cjs MODULES CHROMIUM PART URL PROCESS NAME SHOTS SLUICE
"use strict";
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { createRequire } = require("node:module");

const [modules, chromiumPath, part, url, processText, feedName, shots, sluice] = process.argv.slice(2);
const { chromium } = createRequire(path.join(modules, "package.json"))("playwright-core");
const appliance = Number(processText);

// As `BOUND` in support/wait.rs: it only ends a test that hangs.
const BOUND_MS = 300000;

async function until(what, look) {
  const end = Date.now() + BOUND_MS;
  let last;
  for (;;) {
    try {
      return await look();
    } catch (error) {
      last = error;
    }
    if (Date.now() > end) throw new Error(`not within ${BOUND_MS} ms: ${what}: ${last.message}`);
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

// Runs in the page: reading a key that the status does not have is an error. Only the jobs and a store's search are optional.
function strictStatus() {
  const optional = /^status(\.(then|appliance|capture|stores|ring|ledger|process|last_days)|\.stores\.\d+\.search)$/;
  const strict = (value, place) => (value === null || typeof value !== "object" ? value : new Proxy(value, {
    get(target, key) {
      if (typeof key === "symbol") return target[key];
      if (!(key in target) && !optional.test(`${place}.${key}`)) console.error(`no such key: ${place}.${key}`);
      return strict(target[key], `${place}.${key}`);
    },
  }));
  const { json } = Response.prototype;
  Response.prototype.json = async function () {
    return strict(await json.call(this), "status");
  };
}

// A page that remembers everything that must not happen.
async function open(browser, width, colorScheme, answer) {
  const context = await browser.newContext({ viewport: { width, height: 900 }, colorScheme });
  const page = await context.newPage();
  const wrong = [];
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && wrong.push(`console: ${message.text()}`));
  page.on("pageerror", (error) => wrong.push(`error: ${error.message}`));
  page.on("dialog", (dialog) => {
    wrong.push(`dialog: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("request", (request) => request.url().startsWith(url) || wrong.push(`request to ${request.url()}`));
  await page.addInitScript(() => addEventListener("securitypolicyviolation", (event) => console.error(`policy: ${event.violatedDirective}`)));
  await page.addInitScript(strictStatus);
  if (answer) await page.route("**/status", (route) => route.fulfill({ json: answer }));
  if (answer && !answer.appliance) await page.route("**/history", (route) => route.fulfill({ json: { age_seconds: [], lines: [] } }));
  await page.goto(url);
  return { context, page, wrong };
}

// Every field that the page must show, from the status itself.
function expected(status) {
  const fields = new Map([["residue", status.capture.residue]]);
  for (const feed of status.capture.feeds) {
    let emitted = 0;
    for (const stream of feed.report.streams) {
      emitted += stream.unique + stream.late_fill;
      fields.set(`stream/${stream.stream}/emitted`, stream.unique + stream.late_fill);
      fields.set(`stream/${stream.stream}/gap`, stream.gap);
      for (const side of stream.sides) fields.set(`stream/${stream.stream}/${side.side}/lost`, side.lost);
    }
    fields.set(`feed/${feed.feed}/emitted`, emitted);
  }
  for (const store of status.stores) {
    fields.set(`store/${store.store}/stored`, store.stored);
    fields.set(`store/${store.store}/lost`, store.lost);
  }
  for (const mirror of status.ring.mirror) {
    fields.set(`mirror/${mirror.name}/next`, mirror.next);
    fields.set(`mirror/${mirror.name}/lag`, mirror.lag);
  }
  for (const serve of status.ring.serve) fields.set(`serve/${serve.name}/head`, serve.head);
  return fields;
}

async function shows(page) {
  return until("the page's numbers are the status's", async () => {
    const status = await (await fetch(`${url}status`)).json();
    const shown = new Map(await page.$$eval("[data-field]", (nodes) => nodes.map((node) => [node.dataset.field, [node.dataset.value, node.textContent]])));
    const wanted = expected(status);
    assert.ok(wanted.size > 10 && wanted.get(`feed/${feedName}/emitted`) > 1000);
    for (const [field, value] of wanted) {
      assert.deepEqual(shown.get(field), [String(value), value.toLocaleString("en-US")], field);
    }
    assert.ok(Number(shown.get("ledger/latest")[0]) > 1);
    assert.ok((await page.textContent("#about")).includes(`process ${appliance},`));
    return status;
  });
}

const unfold = (page) => page.$$eval("details", (all) => all.forEach((details) => details.setAttribute("open", "")));
const visibleSections = (page) => page.$$eval("section:not([hidden]), details:not([hidden])", (all) => all.map((node) => node.id));

// The page and "sluice stat" have the same verdict, causes and next steps.
function agreesWithStat(page) {
  return until("the page and stat agree", async () => {
    const lines = execFileSync(sluice, ["stat", "--control", new URL(url).host], { encoding: "utf8" }).split("\n");
    assert.equal(await page.textContent("#verdict"), lines[0]);
    assert.equal(lines[1], `The process on ${os.hostname()} is healthy, ready: the problem above does not fail its health check.`);
    const details = execFileSync(sluice, ["stat", "--control", new URL(url).host, "--details"], { encoding: "utf8" }).split("\n");
    assert.ok(!details.some((line) => /^source .* segments |data_segments/.test(line)), "packets are called packets");
    const advice = await page.$$eval(".rows dd", (all) => all.map((node) => node.firstChild.data));
    assert.ok(advice.length >= 2);
    assert.deepEqual(advice, lines.flatMap((line) => line.match(/^ +(?:cause|next): (.*?)(?: \(docs.*)?$/)?.[1] ?? []));
    const clock = await page.textContent("#process p:nth-child(2)");
    assert.ok(lines.some((line) => line.split(/[,;]/)[0] === clock.split(/[,;]/)[0]), clock);
  });
}

// Nothing is wider than the window, and every text has enough contrast (WCAG 2: 4.5 to 1).
async function readable(page) {
  const found = await page.evaluate(() => {
    const rgb = (text) => text.match(/[\d.]+/g).slice(0, 3).map(Number);
    const light = (text) => {
      const [r, g, b] = rgb(text).map((value) => value / 255).map((value) => (value <= 0.03928 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
      return 0.2126 * r + 0.7152 * g + 0.0722 * b;
    };
    const ground = (node) => {
      for (let at = node; at; at = at.parentElement) {
        const colour = getComputedStyle(at).backgroundColor;
        if (!/^rgba.*, 0\)|transparent/.test(colour)) return colour;
      }
      return "rgb(255, 255, 255)";
    };
    const wide = [...document.querySelectorAll("body *")].filter((node) => !node.closest("svg") && node.getBoundingClientRect().right > innerWidth + 0.5);
    const faint = [...document.querySelectorAll("body *")].filter((node) => [...node.childNodes].some((child) => child.nodeType === 3 && child.data.trim())).map((node) => {
      const [a, b] = [light(getComputedStyle(node).color), light(ground(node))];
      return [(Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05), node.outerHTML.slice(0, 80)];
    }).filter(([contrast]) => contrast < 4.5);
    return {
      scroll: document.documentElement.scrollWidth, inner: innerWidth, wide: wide.map((node) => node.outerHTML.slice(0, 120)), faint,
      ground: getComputedStyle(document.body).backgroundColor,
    };
  });
  assert.ok(found.scroll <= found.inner, `${found.scroll} > ${found.inner}`);
  assert.deepEqual(found.wide, []);
  assert.deepEqual(found.faint, []);
  return found.ground;
}

async function looks(browser) {
  const grounds = new Set();
  for (const [width, scheme] of [[1440, "light"], [1440, "dark"], [360, "light"], [360, "dark"]]) {
    const { context, page, wrong } = await open(browser, width, scheme);
    const status = await shows(page);
    // The files have gaps. That is no reason to be unhealthy, but it is the first thing on the page.
    const lost = status.capture.feeds[0].report.streams[0].gap;
    const verdict = await page.textContent("#verdict");
    assert.ok(verdict.startsWith(`Data was lost: feed ${feedName}: ${lost} messages lost on every side.`), verdict);
    assert.match(await page.textContent("#losses li"), /^Yes, since 2024-03-15 13:\d\d:\d\d UTC/);
    assert.match(await page.textContent("#losses dl"), /^Causeno input file contains themNext.* docs\/troubleshoot.md#lost-on-every-side$/);
    assert.equal(await page.textContent("h1"), os.hostname());
    assert.equal(await page.title(), `${os.hostname()} · sluice: ${verdict}`);
    const [group] = status.capture.feeds[0].report.streams[0].groups;
    assert.match(group, /^2\d\d(\.\d+){3}:\d+$/);
    for (const part of ["#gaps", "#stream-rows"]) assert.ok((await page.textContent(part)).includes(group), part);
    assert.equal(await page.locator("#gaps a").count(), 6);
    const listed = (await page.locator("#gaps td:last-child").allTextContents()).reduce((total, text) => total + Number(text), 0);
    assert.equal(await page.textContent("#gaps p.dim"), `and older gaps with ${lost - listed} messages`);
    if (width === 360) {
      const [sides, gaps] = await Promise.all(["#sides", "#gaps"].map((part) => page.locator(part).boundingBox()));
      assert.ok(sides.y + sides.height < 900 && gaps.y > sides.y && gaps.height < 450, `${sides.y}, ${gaps.height}`);
    }
    assert.equal(await page.locator("details[open]").count(), 0);
    for (const words of ["upload of main", "mirror copy", "ring server out", "subscribers"]) assert.ok((await page.textContent("#followers")).includes(words), words);
    if (width === 1440 && scheme === "light") {
      await agreesWithStat(page);
      const [gap] = status.overview.gaps;
      await until("the gap's command finds it", async () => {
        const found = execFileSync("sh", ["-c", gap.command.replace("sluice", '"$0"'), sluice], { encoding: "utf8" });
        assert.match(found, new RegExp(`gap.*\\b${gap.first}\\b`));
      });
    }
    await unfold(page);
    grounds.add(await readable(page));
    await until("it is healthy", async () => assert.equal(await page.textContent("#state"), "healthy"));
    await until("the ledgers have a rate", async () => {
      assert.match(await page.textContent('[data-node="ledger source"] .rate'), /[1-9].*\/s/);
    });
    const nodes = await page.$$eval("[data-node]", (all) => all.map((node) => node.dataset.node));
    assert.deepEqual(new Set(nodes), new Set(status.appliance.nodes.map((node) => node.id)));
    assert.equal(await page.locator("#lines path").count(), status.appliance.edges.length);
    await until("each chart has its first rate", async () => assert.equal(await page.locator(".chart").count(), 5));
    const labels = await page.$$eval(".chart", (all) => all.map((chart) => [".x", ".y"].map((axis) => chart.querySelectorAll(axis).length)));
    assert.ok(labels.flat().every((count) => count >= 2), `axes: ${labels}`);
    assert.doesNotMatch(await page.innerHTML("main"), /NaN|undefined|Infinity/);
    assert.equal(await page.locator("#equations tbody tr").count(), status.capture.conservation.length);
    for (const [section, words] of [["#counters", "retain 64 MiB, retain_age 90 min, free_min 1 MiB"], ["#disk", "retention 500, retention_bytes none"], ["#process", status.process.user], ["#process", "TAI - UTC"]]) {
      assert.ok((await page.textContent(section)).includes(words), `${section}: ${words}: ${await page.textContent(section)}`);
    }
    // The feed's name is markup, and is shown as the text that it is.
    assert.ok((await page.textContent("#stream-rows")).includes(feedName));
    assert.equal(await page.evaluate(() => document.images.length), 0);
    assert.deepEqual(wrong, []);
    await page.screenshot({ path: path.join(shots, `page-${width}-${scheme}.png`), fullPage: true });
    await context.close();
    console.log(`ok ${width} ${scheme}`);
  }
  assert.equal(grounds.size, 2, `light and dark have grounds of their own: ${[...grounds]}`);
}

// The files were read before the page opened. Its first picture has their messages and their losses.
async function fullOnArrival(browser) {
  const rates = await until("the server has a history", async () => {
    const found = await (await fetch(`${url}history`)).json();
    assert.ok(found.age_seconds.length >= 4);
    return found;
  });
  assert.deepEqual(rates.lines.map(({ chart }) => chart), ["messages", "lost", "mirrored", "ledger_bytes", "ledger_bytes"]);
  assert.ok(rates.lines.slice(0, 4).every(({ per_second }) => per_second.some(Boolean)), JSON.stringify(rates));
  const { context, page, wrong } = await open(browser, 1280, "light");
  for (const title of ["Messages a second", "Lost messages a second"]) {
    const points = (await page.getAttribute(`[aria-label="${title}"] polyline`, "points")).split(" ").map((point) => point.split(",").map(Number));
    assert.ok(points.length >= 4 && points.at(-1)[0] - points[0][0] > 250, `${title} fills its width: ${points}`);
    assert.ok(new Set(points.map(([, y]) => y)).size > 1, `${title} is not flat: ${points}`);
  }
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok full charts");
}

// Every text of the status replaced by markup: none of it becomes an element.
async function hostile(browser) {
  const markup = '<img src=x onerror="window.hurt = 1"><script>window.hurt = 2</script>';
  const hurt = (value, key) => {
    if (typeof value === "string") return ["level", "stage", "kind", "topic"].includes(key) ? value : `${markup}${value}`;
    if (Array.isArray(value)) return value.map((part) => hurt(part));
    return value && typeof value === "object" ? Object.fromEntries(Object.entries(value).map(([name, part]) => [name, hurt(part, name)])) : value;
  };
  const status = await (await fetch(`${url}status`)).json();
  status.health = { healthy: false, ready: false, stage: "running", reasons: [] };
  status.overview.notes = [{ level: "bad", state: "y", detail: "for 5 s" }];
  const { context, page, wrong } = await open(browser, 360, "dark", hurt(status));
  await until("the status is shown", async () => assert.ok((await page.textContent("#reasons")).includes("<img src=x onerror")));
  for (const section of ["h1", "#verdict", "#losses dl", "#gaps", "#sides", "#followers", "#disk", "#charts", "#streams", "#columns", "#counters", "#process", "#equations"]) {
    assert.ok((await page.textContent(section)).includes("<img src=x onerror"), section);
  }
  assert.equal(await page.textContent("#state"), "unhealthy");
  // An address that is no URL of a server becomes no link. Then the gaps have their command.
  assert.equal(await page.locator("#gaps a").count(), 0);
  assert.ok((await page.textContent("#gaps code")).endsWith(status.overview.gaps[0].command));
  await page.click("#gaps tbody tr:nth-child(2) button");
  assert.ok((await page.textContent("#gaps code")).endsWith(status.overview.gaps[1].command));
  await unfold(page);
  assert.equal(await page.evaluate(() => window.hurt), undefined);
  assert.equal(await page.evaluate(() => document.images.length + document.querySelectorAll("main script").length), 0);
  await readable(page);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok hostile text");
}

async function starting(browser) {
  const { context, page, wrong } = await open(browser, 360, "light", {
    health: { stage: "starting", healthy: true, ready: false, reasons: [] },
    overview: { level: "warn", verdict: "the process is starting.", notes: [], answers: [], gaps: [], older_gap_messages: 0, counts: [], process: [] },
  });
  await until("the status is shown", async () => assert.equal(await page.textContent("#state"), "starting"));
  assert.deepEqual(await visibleSections(page), []);
  await readable(page);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok nothing of any job");
}

// One feed fits on one screen. With 100 streams the page is hardly longer, and the losing streams come first.
async function manyStreams(browser) {
  const status = await (await fetch(`${url}status`)).json();
  const { report } = status.capture.feeds[0];
  const { context, page, wrong } = await open(browser, 1440, "light", status);
  await page.route("**/history", (route) => route.fulfill({ json: { age_seconds: [1, 0], lines: [{ chart: "messages", name: "", per_second: [1, 2] }] } }));
  const rows = (count) => until(`${count} streams`, async () => assert.equal(await page.locator("#stream-rows tbody tr").count(), count));
  const height = () => page.evaluate(() => document.documentElement.scrollHeight);
  await rows(1);
  await until("one screen", async () => assert.equal(await height(), 900));
  report.streams = Array.from({ length: 100 }, (_, index) => ({ ...report.streams[0], stream: `channel-${index}`, gap: index === 70 ? 3 : 0 }));
  await rows(100);
  assert.equal(await page.textContent("#stream-count"), "100 streams, 1 with losses");
  assert.equal(await page.textContent("#stream-rows tbody td:nth-child(2)"), "channel-70");
  assert.ok((await height()) < 1200, `${await height()} pixels`);
  await page.fill("#filter", "CHANNEL-4");
  await rows(11);
  report.streams[8].groups = ["239.7.7.7:5000", null];
  await page.fill("#filter", "239.7.7.7");
  await rows(1);
  // The feed with a fault is first. Its sides keep their configured order, although the second one is worse.
  const sides = status.overview.answers.find(({ topic }) => topic === "sides");
  status.capture.feeds = [["deep", "A", "B"], ["tops", "main", "backup"]].map(([feed, ...names]) => ({ ...status.capture.feeds[0], feed, sides: names }));
  sides.rows = ["tops side backup", "deep side A", "deep side B", "tops side main"].map((subject, at) => ({ ...sides.rows[0], subject, level: at ? "good" : "warn" }));
  await until("the sides are in order", async () => {
    assert.deepEqual(await page.locator("#sides li > strong").allTextContents(), ["tops side main", "tops side backup", "deep side A", "deep side B"]);
  });
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok 100 streams");
}

// 96 channels, of which one is late, one losing and one silent.
async function channelGrid(browser) {
  const status = await (await fetch(`${url}status`)).json();
  const [feed] = status.capture.feeds;
  const channels = Array.from({ length: 96 }, (_, at) => at + 1);
  const address = (side, channel) => `239.9.${side + 1}.${channel}:45000`;
  feed.sides_live = [true, true];
  feed.groups = feed.sides.flatMap((side, at) => channels.map((channel) => ({
    side, channel, address: address(at, channel), packets: 9, lost: 0, age_seconds: 0, channel_silent: false,
    state: at && channel === 71 ? "silent" : "live", losing: at === 1 && channel === 40,
  })));
  feed.report.streams = channels.map((channel) => ({
    ...feed.report.streams[0], stream: `channel-${channel}`, groups: [channel === 5 ? null : address(0, channel), address(1, channel)],
    recent_lead: channel === 5 ? { mean_ns: -1e7, late: "A" } : { mean_ns: channel * 100, late: null },
  }));

  for (const width of [1440, 360]) {
    const { context, page, wrong } = await open(browser, width, "light", status);
    const faults = { 5: "◷✓", 40: "✓▲", 71: "✓✕" };
    await until("each channel has its signs", async () => {
      assert.deepEqual(await page.locator(".cell").allTextContents(), channels.map((channel) => `${channel}${faults[channel] ?? "✓✓"}`));
    });
    await readable(page);

    const shown = () => page.locator("#stream-rows tbody td:nth-child(2)").allTextContents();
    // 9.6 µs is more than 900 ns.
    for (const first of ["channel-96", "channel-5", "channel-71"]) {
      await page.click("#stream-rows .sort:text('A leads now')");
      assert.equal((await shown())[0], first);
    }

    await page.locator(".cell").nth(39).click();
    assert.deepEqual(await shown(), ["channel-40"]);
    assert.deepEqual(wrong, []);
    await context.close();
  }
  console.log("ok grid of channels");
}

// From a gap to the records around it, and to all gaps of its stream.
async function gapLink(browser) {
  const { context, page } = await open(browser, 1440, "light");
  const status = await shows(page);
  const [stream] = status.capture.feeds[0].report.streams;
  const [first, last] = stream.gaps.at(-1);
  const [found] = await Promise.all([context.waitForEvent("page"), page.click("#gaps a")]);
  const column = (index) => found.locator(`#rows tbody td:nth-child(${index})`).allTextContents();
  await until("the gap is between its neighbours", async () => {
    const [kinds, sequences] = [await column(4), await column(6)];
    const gap = kinds.lastIndexOf("gap");
    assert.deepEqual(sequences.slice(gap - 1, gap + 2), [`${first - 1}`, `${first}..${last}`, `${last + 1}`]);
  });
  await until("the store is described", async () => assert.match(await found.textContent("#held"), /^The store has 1 stream, from 2024-03-15 13:29:50 to /));
  await found.click("#streams td:last-child a");
  await until("only the gaps are shown", async () => assert.deepEqual(await column(6), stream.gaps.map((range) => range.join(".."))));
  assert.ok(await found.isChecked("[name=gaps]"));
  await found.screenshot({ path: path.join(shots, "page-search.png") });
  await context.close();
  console.log("ok link of a gap");
}

// A process with only a mirror. Its reader reads nothing, and the test overwrites 256 of its records after the first step.
async function reader(browser) {
  const { context, page, wrong } = await open(browser, 1440, "light");
  const row = page.locator("#followers li", { hasText: 'reader "<b>risk</b>"' });
  await until("all is well", async () => {
    assert.equal(await page.textContent("#verdict"), "Nothing is lost on this host, and nothing is wrong. A mirror's source reports its own losses.");
    assert.match(await row.textContent(), /keeps up lag 256 in a ring of 1,024;/);
    // The chart comes with the process's first rate, which can be later than the browser.
    assert.deepEqual(await visibleSections(page), ["followers", "charts", "topology", "counters", "host"]);
  });
  console.log("ok keeps up");
  await until("the loss is shown", async () => {
    assert.equal(await page.textContent("#verdict"), 'Losing data: reader "<b>risk</b>": at least 256 records overwritten unread.');
    assert.match(await row.textContent(), /loses records lag 1,280 in a ring of 1,024;/);
  });
  assert.equal(await row.getAttribute("data-level"), "bad");
  await agreesWithStat(page);
  await readable(page);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok loses");
}

// From the box of the status page to the records, and what is wrong is shown as the text that it is.
async function searches(browser) {
  for (const width of [1280, 360]) {
    const { context, page, wrong } = await open(browser, width, "light");
    await page.click("#search summary");
    assert.equal(await page.locator("#searches [placeholder]").count(), 0, "no example looks like a value");
    await page.fill("#searches [name=sequence]", "5..900");
    await page.fill("#searches [name=limit]", "20");
    const [found] = await Promise.all([context.waitForEvent("page"), page.click("#searches button")]);
    found.on("pageerror", (error) => wrong.push(`error: ${error.message}`));
    const rows = (count) => until(`${count} rows`, async () => assert.equal(await found.locator("#rows tbody tr").count(), count));
    await rows(20);
    assert.equal(await found.textContent("#told"), "The first 20 records");
    assert.match(await found.textContent("#files"), /^All records of this selection/);
    assert.equal(await found.textContent("#rows tbody tr:first-child td:nth-child(6)"), "5");
    assert.equal(await found.inputValue("[name=sequence]"), "5..900");
    await readable(found);
    const [file] = await Promise.all([found.waitForEvent("download"), found.click("text=CSV")]);
    assert.equal(file.suggestedFilename(), "records.csv");
    const all = await (await fetch(new URL("records?sequence=5..900", found.url()))).text();
    assert.ok(all.length > 10000 && fs.readFileSync(await file.path(), "utf8") === all);
    assert.match(await found.textContent("#rows tbody"), /[a-z_]+: .*timestamp_ns=[0-9]{19} symbol=[A-Z]/);
    await found.fill("[name=sequence]", "");
    await found.fill("[name=table]", "trade");
    await found.click("button");
    await until("a table is shown", async () => assert.match(await found.textContent("#told"), /^The first 20 rows/));
    const names = await found.locator("#rows th").allTextContents();
    assert.deepEqual(names, ["captured", "stream", "sequence", "flags", "timestamp_ns", "symbol", "size", "price", "trade_id"]);
    assert.match(await found.textContent("#rows tbody tr:first-child td:nth-child(8)"), /^[0-9]+\.[0-9]{4}$/);
    await readable(found);
    await found.fill("[name=stream]", '<img src=x onerror="window.hurt = 1">');
    await found.click("button");
    await until("the reason is shown", async () => assert.ok((await found.textContent("#told")).includes("<img src=x onerror")));
    assert.equal(await found.evaluate(() => document.images.length + Number(window.hurt || 0)), 0);
    await rows(0);
    assert.deepEqual(wrong, []);
    await context.close();
  }
  console.log("ok search");
}

// A store of five channels. Two have gaps, and a segment is deleted.
async function timeLine(browser) {
  const { context, page, wrong } = await open(browser, 1000, "light");
  const verdict = (words) => until(`${words}`, async () => assert.match(await page.textContent("#coverage .answer"), words));
  await verdict(/^Incomplete/);
  const [deleted, both] = ["damaged or deleted", "damaged or deleted, lost on every side"];
  assert.deepEqual(await page.locator(".words").allTextContents(), [deleted, both, deleted, both, deleted]);
  const row = page.locator("#coverage details", { hasText: "CHANNEL-01" });
  const [bar, gap] = await Promise.all([".bar", "[data-cause=lost_on_all_sides]"].map((part) => row.locator(part).boundingBox()));
  assert.ok(Math.abs((gap.x - bar.x) / bar.width - 45 / 390) < 0.02 && gap.width >= 3, "the gap is at minute 45 of 390");
  await page.locator("#coverage").screenshot({ path: path.join(shots, "page-coverage.png") });
  await row.locator("summary").press("Enter");
  await row.locator("tr", { hasText: "46..46" }).locator("a").click();
  await verdict(/^Incomplete: 2 of 5 channels, 2024-03-15T14:1/);
  await page.fill("[name=time]", "2024-03-15T13:30..13:40");
  await page.click("form button");
  await verdict(/^Complete: 5 channels/);
  await page.fill("[name=time]", "");
  await page.fill("[name=day]", "2024-03-15");
  await page.click("form button");
  await verdict(/^Incomplete.*trading day 2024-03-15/);
  await readable(page);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok time line");
}

// The same store: its three gaps are one total, and a body that is text is shown as text.
async function totalsAndTexts(browser) {
  const { context, page, wrong } = await open(browser, 1000, "light");
  const bodies = () => page.locator("#rows tbody td:last-child").allTextContents();
  await page.goto(`${url}?limit=2&time=2024-03-15T14:00..15:45`);
  const told = "The first 2 records, as far as the store has them. The answer is incomplete; lost on every side: 3 messages in 3 ranges";
  await until("the total is shown", async () => assert.equal(await page.textContent("#told"), told));
  assert.match(await page.textContent("#files"), /^What the store has of this selection/);
  const file = await fetch(await page.locator("#files a", { hasText: "CSV" }).evaluate((node) => node.href));
  assert.equal((await file.text()).match(/,gap,/g).length, 3);
  const [name, markup, ...binary] = ["moldudp64/DAY/r0", '<img src=x onerror="alert(1)">', "text\0", "text\u202e", "A"];
  const hex = (text) => Buffer.from(text).toString("hex");
  const record = (text) => ({ arrival: "0", capture_time: "", stream: name, kind: "stream_begin", side: "A", sequence: "1", bytes: 1, messages: [], body: hex(text) });
  const body = [name, markup, ...binary].map((text) => `${JSON.stringify(record(text))}\n`).join("");
  await page.route((to) => to.pathname === "/records", (route) => route.fulfill({ body }));
  await page.reload();
  await until("the bodies are shown", async () => assert.deepEqual(await bodies(), [`"${name}"`, `"${markup}"`, ...binary.map(hex)]));
  assert.equal(await page.evaluate(() => document.images.length), 0);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok totals and texts");
}

// 100 channels with markup in all texts, on a phone. One has 20,000 spans of all causes.
async function manySpans(browser) {
  const markup = '<img src=x onerror="alert(1)">';
  const causes = ["damaged", "lost_on_this_host", "not_running", "lost_on_all_sides", "import_not_ended", "pruned", "silent"];
  const span = (cause, from, to) => ({ cause, from_ns: from * 1e9, to_ns: to * 1e9, stream: markup, first: 1, last: null, messages: null, detail: markup });
  const channels = Array.from({ length: 100 }, (_, at) => ({ channel: `${markup}${at}`, groups: markup, spans: [span("complete", 0, 2e4)] }));
  // A channel with groups, one whose groups are unknown, and one without a stream.
  const groups = "A=239.1.1.1:30001 B=239.1.1.2:30001";
  [{ groups }, { groups: "" }, { groups, channel: groups }].forEach((names, at) => Object.assign(channels[at], names));
  channels[77].spans = Array.from({ length: 2e4 }, (_, at) => span(at % 2 ? "complete" : causes[Math.floor(at / 3000)], at, at + 1));
  const totals = causes.map((cause) => ({ cause, name: cause, total: "many", next_step: "none" }));
  const json = { state: "incomplete", complete: false, end_proved: true, verdict: "Incomplete", times_ns: [0, 2e13], warnings: [markup], spans: [], channels, causes: totals };
  const { context, page, wrong } = await open(browser, 360, "dark");
  await page.route((to) => to.pathname === "/coverage", (route) => route.fulfill({ json }));
  await page.goto(`${url}?limit=1`);
  assert.equal(await page.textContent("#coverage .session"), `${markup}77`);
  const names = await page.$$eval("#coverage .name", (all) => all.slice(0, 4).map((node) => [...node.childNodes].map((child) => child.textContent)));
  assert.deepEqual(names, [[markup, `${markup}77`], [groups, `${markup}0`], [`${markup}1`], [groups]]);
  await page.locator("#coverage").screenshot({ path: path.join(shots, "page-coverage-phone.png") });
  await page.click("#coverage summary");
  await page.waitForSelector("text=and 19900 more ranges");
  assert.ok((await page.locator("#coverage *").count()) < 2500);
  const patterns = await page.$$eval(".swatch", (all) => all.map((node) => getComputedStyle(node).background.replace(/rgb\(.*?\)/g, "")));
  assert.equal(new Set(patterns).size, causes.length + 1, "the states differ without their colours");
  assert.equal(await page.evaluate(() => document.images.length), 0);
  await readable(page);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok many spans");
}

// A process that hangs, comes back, and is killed.
async function silent(browser) {
  const { context, page } = await open(browser, 360, "light");
  await shows(page);
  const tells = (words) => until(`the page says "${words}"`, async () => {
    assert.ok(await page.isVisible("#silent"));
    assert.ok((await page.textContent("#silent")).includes(words), await page.textContent("#silent"));
    assert.equal(await page.textContent("#state"), "no answer");
    assert.equal(await page.title(), `${os.hostname()} · sluice: no answer`);
    assert.equal(await page.textContent("#verdict"), "The present state is unknown.");
  });
  process.kill(appliance, "SIGSTOP");
  await tells("no answer within 4 s");
  process.kill(appliance, "SIGCONT");
  await until("the page continues", async () => assert.ok(!(await page.isVisible("#silent"))));
  process.kill(appliance, "SIGKILL");
  await tells("sluice does not answer (Failed to fetch). Its last answer came");
  await readable(page);
  await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
  assert.ok((await page.evaluate(() => scrollY)) > 500 && (await page.locator("#silent").boundingBox()).y >= 0, "the banner stays in view");
  await context.close();
  console.log("ok silence");
}

// A new answer gets its card, and a chosen gap that is gone loses its command.
async function followsStatus(browser) {
  const status = await (await fetch(`${url}status`)).json();
  const { overview } = status;
  overview.gaps.forEach((gap) => Object.assign(gap, { search: null }));
  const { context, page, wrong } = await open(browser, 1440, "light", status);
  await page.click("#gaps tbody tr:nth-child(2) button");
  assert.equal(await page.textContent("#gaps code"), overview.gaps[1].command);

  overview.gaps.length = 1;
  const row = { level: "warn", subject: "ledger.serve", state: "no tokens", detail: "", cause: null, next_step: null, manual: null };
  overview.answers.push({ topic: "access", question: "Can clients connect?", level: "warn", answer: "", rows: [row] });
  await until("the card is shown", async () => assert.match(await page.innerText("#access"), /^Can clients connect\?.*no tokens/s));
  assert.equal(await page.textContent("#gaps code"), overview.gaps[0].command);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok follows the status");
}

async function screenshots(page, name) {
  for (const width of [360, 1440]) {
    await page.setViewportSize({ width, height: 900 });
    await page.screenshot({ path: path.join(shots, `page-${name}-${width}.png`) });
  }
}

// A live feed that has lost 72 messages on both sides. After each step, the test causes the next event.
async function liveLosses(browser) {
  const { context, page } = await open(browser, 1440, "light");
  const verdict = (words) => until(`${words}`, async () => assert.match(await page.textContent("#verdict"), words));
  const sideB = (state) => until(`side B is ${state}`, async () => assert.match(await page.textContent("#sides li:nth-child(2) .state"), state));
  const losses = (...expected) => until("each loss has its cause", async () => {
    const rows = await page.locator("#losses li").allTextContents();
    assert.equal(rows.length, expected.length);
    for (const words of expected) assert.ok(rows.some((row) => words.test(row)), `${words}: ${rows}`);
  });
  const [network, silence] = [/probably the network or the venue.*sluice store repair/, /5 messages.*a side was silent.*sluice store repair/];
  const selected = () => page.evaluate(() => String(getSelection()).trim());

  await verdict(/72 messages lost on every side/);
  await sideB(/^live/);
  await losses(network);
  await page.$eval("#sides li > strong", (node) => getSelection().selectAllChildren(node));
  console.log("ok both sides lose");

  await sideB(/^silent/);
  assert.equal(await selected(), "deep side A");
  await losses(network);
  await page.click("#gaps code");
  const command = await selected();
  assert.match(command, /^sluice store query .* 6\.\.87 /);
  console.log("ok side B stops");

  await until("the new gap is listed", async () => assert.equal(await page.locator("#gaps tbody tr").count(), 2));
  assert.equal(await selected(), command);
  await losses(network, silence);
  console.log("ok side A loses");

  await sideB(/^live/);
  await losses(network, silence);
  await verdict(/feed deep: 77 messages lost on every side\.$/);
  await screenshots(page, "causes");
  console.log("ok side B returns");

  await verdict(/^Data was lost: store main: 77 messages missing from before the last start\./);
  assert.equal(await page.getAttribute("#summary", "class"), "warn");
  await losses(/lost on every side \(77 messages\)/);
  await agreesWithStat(page);
  console.log("ok restart in a pause");

  await losses(/3 messages not captured while sluice was stopped/, /77 messages missing/);
  console.log("ok restart with traffic");

  await losses(/4 messages not captured/, /80 messages missing.*sluice was not running \(3 messages\); lost on every side \(77 messages\)/);
  await screenshots(page, "restarts");
  await context.close();
  console.log("ok each restart counts");
}

// A server with a mirror and a subscriber. Another subscriber has left in order.
async function deadClients(browser) {
  const { context, page, wrong } = await open(browser, 1440, "light");
  const shown = (level, ...expected) => until(`${expected}`, async () => {
    const rows = await page.locator("#followers li").allTextContents();
    assert.equal(rows.length, expected.length, `${rows}`);
    expected.forEach((words, index) => assert.match(rows[index], words));
    assert.equal(await page.getAttribute("#summary", "class"), level);
  });
  const served = [/serves 1 mirror/, /1 connected/];

  await shown("good", ...served);
  console.log("ok both are served");

  await shown("warn", /^mirror at 127\S+ is disconnected/, /^subscriber at 127\S+ is disconnected/, /serves 0 mirrors/, /0 connected/);
  assert.match(await page.textContent("#sides"), /latest ledger \d+, \d+ s ago/);
  await agreesWithStat(page);
  await screenshots(page, "clients");
  console.log("ok both are killed");

  await shown("good", ...served);
  assert.deepEqual(wrong, []);
  await context.close();
  console.log("ok both are back");
}

(async () => {
  const browser = await chromium.launch({ executablePath: chromiumPath, args: ["--no-sandbox"] });
  try {
    const steps = {
      appliance: [looks, fullOnArrival, hostile, starting, manyStreams, channelGrid, followsStatus, gapLink, searches, silent],
      reader: [reader], store: [timeLine, totalsAndTexts, manySpans], losses: [liveLosses], clients: [deadClients],
    };
    for (const step of steps[part]) await step(browser);
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error(error);
  process.exit(1);
});
