// What the pages are built from. Whatever comes from outside is put in as text, never as markup.
"use strict";

const SVG_TAGS = ["svg", "path", "polyline", "text"];

function make(tag, attributes = {}, ...children) {
  const node = SVG_TAGS.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

// columns: names; a name that begins with "#" is of numbers. rows: arrays of text, or of [text, attributes].
function table(columns, rows, rowsMax = 200) {
  const label = (column) => column.replace(/^#/, "");
  const kind = (column) => (column.startsWith("#") ? "number" : "text");
  const head = make("tr", {}, ...columns.map((column) => make("th", { class: kind(column) }, label(column))));
  const body = rows.slice(0, rowsMax).map((row) =>
    make("tr", {}, ...row.map((cell, at) => {
      const [text, attributes] = Array.isArray(cell) ? cell : [cell, {}];
      const classes = [kind(columns[at]), attributes.class].filter(Boolean).join(" ");
      const words = text instanceof Node ? text : make("span", {}, String(text));
      return make("td", { ...attributes, class: classes, "data-label": label(columns[at]) }, words);
    })));
  const whole = make("table", {}, make("thead", {}, head), make("tbody", {}, ...body));
  if (rows.length <= rowsMax) return whole;
  return make("div", {}, whole, make("p", { class: "dim" }, `and ${rows.length - rowsMax} more: see /status`));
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
    search(new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, value.trim()]).filter(([, value]) => value)));
  });
  return form;
}
