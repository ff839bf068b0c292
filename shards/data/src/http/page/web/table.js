// A table whose rows change in place, so that a refresh takes away neither the focus nor a selection.

import { element, isSelected, setText } from "./dom.js";
import { count, visible } from "./format.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {string} [style] Classes for its cells. With `lines`, a text may have several.
 * @property {(row: Row) => string} text
 * @property {(row: Row) => string} [tone] A class that depends on the row.
 * @property {(row: Row) => string} [tag] A faint word after the text.
 * @property {(row: Row) => string} [link] Where the text leads. It has to follow from the row's key.
 * @property {(row: Row) => void} [act] Makes the text a button that does this.
 * @property {(row: Row) => HTMLElement} [picture] Drawn before the text.
 */

/** @template Row */
export class Table {
  #columns;
  #key;
  #foldedRows;
  #body = element("tbody");
  #table = element("table");
  #empty = element("p", "empty");
  #more = element("button", "more");
  /** @type {Map<string, HTMLTableRowElement>} */
  #lines = new Map();
  /** @type {Row[]} */
  #rows = [];
  #isUnfolded = false;

  /**
   * @param {HTMLElement} panel
   * @param {{columns: Column<NoInfer<Row>>[], key: (row: Row) => unknown[], foldedRows?: number}} options
   */
  constructor(panel, { columns, key, foldedRows = 8 }) {
    this.#columns = columns;
    this.#key = key;
    this.#foldedRows = foldedRows;
    const titles = columns.map(({ title, style }) => Object.assign(element("th", style, title), { scope: "col" }));
    this.#table.append(element("thead", "", element("tr", "", ...titles)), this.#body);
    this.#table.ariaLabel = panel.querySelector("h2")?.textContent ?? null;
    this.#table.hidden = this.#more.hidden = true;
    this.#more.addEventListener("click", () => {
      this.#isUnfolded = !this.#isUnfolded;
      this.#draw();
    });
    panel.tabIndex = -1;
    panel.append(this.#table, this.#empty, this.#more);
  }

  /** @param {Row[]} rows @param {string} ifEmpty */
  show(rows, ifEmpty) {
    this.#rows = rows;
    setText(this.#empty, rows.length === 0 ? ifEmpty : "");
    if (!isSelected(this.#body)) this.#draw();
  }

  #draw() {
    const focused = document.activeElement?.closest("tr");
    /** @type {Map<string, HTMLTableRowElement>} */
    const lines = new Map();
    for (const [index, row] of this.#rows.entries()) {
      let key = JSON.stringify(this.#key(row));
      while (lines.has(key)) key += "+";
      const known = this.#lines.get(key);
      if (index >= this.#foldedRows && !this.#isUnfolded && !(known && known === focused)) continue;
      const line = known ?? this.#newLine(row);
      this.#columns.forEach((column, at) => fill(line.cells[at], column, row));
      lines.set(key, line);
    }
    for (const [key, line] of this.#lines) {
      if (lines.has(key)) continue;
      if (line === focused) this.#table.parentElement?.focus({ preventScroll: true });
      line.remove();
    }
    this.#lines = lines;
    this.#arrange(focused);
    this.#table.hidden = lines.size === 0;
    this.#more.hidden = this.#rows.length <= this.#foldedRows;
    this.#more.ariaExpanded = String(this.#isUnfolded);
    setText(this.#more, this.#isUnfolded ? "Show fewer" : `Show ${count(this.#rows.length - this.#foldedRows)} more`);
  }

  /** A row that is moved loses the focus, so the others move around it. @param {Element | null | undefined} focused */
  #arrange(focused) {
    let next = this.#body.firstElementChild;
    for (const line of this.#lines.values()) {
      if (line === next || line === focused) next = line.nextElementSibling;
      else this.#body.insertBefore(line, next);
    }
  }

  /** @param {Row} row */
  #newLine(row) {
    const cells = this.#columns.map(({ link, act }) => {
      const text = element(link ? "a" : act ? "button" : "span", "text");
      if (link) text.setAttribute("href", link(row));
      return element("td", "", element("div", "", text, element("span", "tag")));
    });
    return element("tr", "", ...cells);
  }
}

/**
 * @template Row
 * @param {HTMLTableCellElement} cell
 * @param {Column<Row>} column
 * @param {Row} row
 */
function fill(cell, column, row) {
  const [text, tag] = /** @type {NodeListOf<HTMLElement>} */ (cell.querySelectorAll(".text, .tag"));
  const content = column.text(row);
  cell.className = `${column.style ?? ""} ${column.tone?.(row) ?? ""}`;
  setText(text, content, column.style?.includes("lines"));
  setText(tag, column.tag?.(row) ?? "");
  // A name may be cut off.
  if (column.style?.includes("name")) text.title = visible(content);
  if (column.act) text.onclick = () => column.act?.(row);
  if (column.picture) {
    text.previousElementSibling?.remove();
    text.before(column.picture(row));
  }
}

/**
 * A bar of coloured parts. The text beside it has to say the same for those who do not see it.
 * @param {{share: number, style: string, title?: string}[]} parts
 */
export function bar(parts) {
  const pieces = parts.map(({ share, style, title = "" }) => {
    const piece = Object.assign(element("span", style), { title });
    piece.style.width = `${Math.min(share, 1) * 100}%`;
    return piece;
  });
  return element("span", "bar", ...pieces);
}
