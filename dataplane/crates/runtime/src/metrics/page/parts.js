// What the pages are built from. Whatever comes from outside is put in as text, never as markup.
"use strict";

const SVG_TAGS = ["svg", "path", "polyline", "text"];

function make(tag, attributes = {}, ...children) {
  const node = SVG_TAGS.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

const byName = new Intl.Collator("en", { numeric: true });
// The factors of the units in cells.
const UNITS = new Map(Object.entries({
  ns: 1e-9, µs: 1e-6, ms: 1e-3, min: 60, h: 3600, days: 86400, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40, PiB: 2 ** 50,
}));
// By the columns of a table: the order that the user has chosen. A table is built again each second.
const orders = new Map();

// Sorts by the text of a column, or by the numbers in it. A cell without a number comes last.
function sorted(rows, columns, { at, sign }) {
  const keyed = rows.map((row) => {
    const [content] = [row[at]].flat();
    const text = content instanceof Node ? content.textContent : String(content);
    const [, digits, unit] = text.replaceAll(",", "").match(/(-?\d+(?:\.\d+)?) ?(\S*)/) ?? [];
    return { row, text, number: Number(digits) * (UNITS.get(unit) ?? 1) };
  });
  const byNumber = (a, b) => Number.isNaN(a.number) - Number.isNaN(b.number) || sign * (a.number - b.number);
  keyed.sort((a, b) => (columns[at].startsWith("#") && byNumber(a, b)) || sign * byName.compare(a.text, b.text));
  return keyed.map(({ row }) => row);
}

// columns: names; a name that begins with "#" is of numbers. given: arrays of text, or of [text, attributes].
// A click on a heading sorts, a second one reverses the order, and a third one restores the given order.
function table(columns, given, rowsMax = 200) {
  const label = (column) => column.replace(/^#/, "");
  const kind = (column) => (column.startsWith("#") ? "number" : "text");
  const order = orders.get(String(columns));
  const heading = (column, at) => {
    const button = make("button", { class: "sort", "data-focus": `${at} ${columns}` }, label(column));
    button.addEventListener("click", () => {
      const first = kind(column) === "number" ? -1 : 1;
      orders.set(String(columns), order?.at !== at ? { at, sign: first } : order.sign === first ? { at, sign: -first } : undefined);
      const next = table(columns, given, rowsMax);
      shown.replaceWith(next);
      next.querySelectorAll(".sort")[at].focus();
    });
    return make("th", { class: kind(column), ...(order?.at === at ? { "aria-sort": order.sign > 0 ? "ascending" : "descending" } : {}) }, button);
  };
  const head = make("tr", {}, ...columns.map(heading));
  const rows = order ? sorted(given, columns, order) : given;
  const body = rows.slice(0, rowsMax).map((row) =>
    make("tr", {}, ...row.map((cell, at) => {
      const [text, attributes] = Array.isArray(cell) ? cell : [cell, {}];
      const classes = [kind(columns[at]), attributes.class].filter(Boolean).join(" ");
      const words = text instanceof Node ? text : make("span", {}, String(text));
      return make("td", { ...attributes, class: classes, "data-label": label(columns[at]) }, words);
    })));
  const whole = make("table", {}, make("thead", {}, head), make("tbody", {}, ...body));
  const shown = rows.length <= rowsMax ? whole : make("div", {}, whole, make("p", { class: "dim" }, `and ${rows.length - rowsMax} more: see /status`));
  return shown;
}

// The search box of a store. Each field has the name of its parameter in `GET /records`. `search` gets the fields that are not empty.
function searchBox(values, search) {
  // An example stands below its field. Inside the field it would look like a value.
  const field = (name, words, hint, attributes) => make("label", {},
    make("span", {}, words), make("input", { name, value: values.get(name) || "", autocomplete: "off", ...attributes }), make("small", {}, hint));
  const form = make("form", { class: "search", role: "search" },
    field("stream", "Stream", "its name, or a part of it"),
    field("sequence", "Sequence numbers", "e.g. 5..900"),
    field("time", "Capture times (UTC)", "e.g. 2024-03-15T13:30..13:31"),
    field("day", "Trading day", "e.g. 2024-03-15, or last"),
    field("table", "Table", "e.g. trade", { list: "tables" }),
    field("symbol", "Symbol", "e.g. AAPL"),
    field("limit", "Rows", "100 if empty", { type: "number", min: 1, max: 1000 }),
    make("label", { class: "choice" }, make("input", { name: "gaps", type: "checkbox", value: "1", ...(values.get("gaps") === "1" ? { checked: "" } : {}) }), "Only gaps"),
    make("button", {}, "Search"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    // A URL has "+" for a space, and after a symbol that would mean its warrant.
    const trimmed = (name, value) => (name === "symbol" ? value.replace(/\s*,\s*/g, ",") : value).trim();
    search(new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, trimmed(name, value)]).filter(([, value]) => value)));
  });
  return form;
}
