// Making and changing elements. All data enters the page through these functions, and only ever as text.

import { visible, visibleLines } from "./format.js";

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`index.html has no #${id}`);
  return found;
}

/** @param {string} id */
export function inputById(id) {
  return /** @type {HTMLInputElement} */ (byId(id));
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string} className
 * @param {...(Node | string)} children
 */
export function element(tag, className = "", ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.map((child) => (typeof child === "string" ? visible(child) : child)));
  return made;
}

/** Whether the reader has selected text in a node, which a change would take away. @param {Node} node */
export function isSelected(node) {
  const selection = getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(node, true);
}

/** Changes a text, unless it is selected. @param {HTMLElement} node @param {string} text @param {boolean} hasLines */
export function setText(node, text, hasLines = false) {
  if (!isSelected(node)) replaceText(node, text, hasLines);
}

/** Changes a text that must never be out of date. @param {HTMLElement} node @param {string} text @param {boolean} hasLines */
export function replaceText(node, text, hasLines = false) {
  const shown = hasLines ? visibleLines(text) : visible(text);
  if (node.textContent !== shown) node.textContent = shown;
}

/**
 * Adds a remark beside the title of a panel, and returns it.
 * @param {HTMLElement} panel
 */
export function addRemark(panel) {
  const remark = element("span", "remark");
  panel.querySelector("header")?.append(remark);
  return remark;
}

/** A list of labels, each with its text, and with "lines" if that is no name and may have several. @param {string[][]} rows */
export function facts(rows) {
  const pairs = rows.map(([label, text, style]) => {
    const value = element("dd", style);
    replaceText(value, text, style === "lines");
    return [element("dt", "", label), value];
  });
  return element("dl", "facts", ...pairs.flat());
}

/** A row of figures with labels. */
export class Figures {
  #list;
  /** @type {Map<string, HTMLElement>} */
  #values = new Map();

  /** @param {HTMLElement} list A `dl`. */
  constructor(list) {
    this.#list = list;
  }

  /** Shows a figure, and returns its element. @param {string} label @param {string} text */
  set(label, text) {
    let value = this.#values.get(label);
    if (!value) {
      value = element("dd");
      this.#values.set(label, value);
      this.#list.append(element("div", "", element("dt", "", label), value));
    }
    setText(value, text);
    return value;
  }

  /** @param {string} label */
  has(label) {
    return this.#values.has(label);
  }

  clear() {
    this.#values.clear();
    this.#list.replaceChildren();
  }
}
