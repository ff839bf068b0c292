// The dialog of an action: it says what will happen, runs the action at most once, and shows the outcome.

/** @import { ApiError } from "./api.js" */

import { asApiError } from "./api.js";
import { byId, element, facts, replaceText } from "./dom.js";
import { refreshPanels } from "./watch.js";

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} verb The label of the button.
 * @property {string[][]} facts What it applies to.
 * @property {[label: string, control: HTMLElement][]} [fields]
 * @property {() => string} effect What it will do, given the values of the fields.
 * @property {(report: (progress: string) => void, stop: AbortSignal) => Promise<string>} run Returns what it has done.
 */

const dialog = /** @type {HTMLDialogElement} */ (byId("action"));
const fields = /** @type {HTMLFieldSetElement} */ (byId("action-fields"));
const confirm = byId("action-confirm");
const close = byId("action-close");
const outcome = byId("action-outcome");

/** The action that waits for the reader's consent. @type {Action | null} */
let proposed = null;
/** Stops the action that is under way. @type {AbortController | null} */
let running = null;

/** @param {Action} action */
export function propose(action) {
  if (!running) {
    proposed = action;
    replaceText(byId("action-title"), action.title);
    byId("action-facts").replaceChildren(facts(action.facts));
    fields.replaceChildren(...(action.fields ?? []).map(([label, control]) => element("label", "", label, control)));
    fields.disabled = confirm.hidden = false;
    replaceText(confirm, action.verb);
    replaceText(close, "Cancel");
    showOutcome("", "");
    showEffect();
  }
  dialog.showModal();
}

function showEffect() {
  if (proposed) replaceText(byId("action-effect"), proposed.effect());
}

/** @param {string} tone @param {string} text */
function showOutcome(tone, text) {
  outcome.className = `notice ${tone}`;
  replaceText(outcome, text);
}

/** @param {Action} action */
async function run(action) {
  proposed = null;
  running = new AbortController();
  fields.disabled = confirm.hidden = close.hidden = true;
  showOutcome("info", "Working…");
  outcome.focus();
  let progress = "";
  /** @param {string} text */
  const report = (text) => {
    progress = `${text} `;
    showOutcome("info", `${progress}Working…`);
    replaceText(close, "Stop");
    close.hidden = false;
  };
  try {
    showOutcome("good", await action.run(report, running.signal));
  } catch (error) {
    showOutcome("bad", progress + explain(asApiError(error)));
  } finally {
    running = null;
    replaceText(close, "Close");
    close.hidden = false;
    // Escape may have closed it, but the reader has to learn the outcome.
    if (!dialog.open) dialog.showModal();
    refreshPanels();
  }
}

/** @param {ApiError} failure */
function explain({ status, message }) {
  if (status >= 400 && status < 500) return `Refused: ${message}.`;
  return `${message}. The action may still have taken effect, so check the queue before you repeat it.`;
}

/** The second half of a double click lands on whatever the first has put under the pointer. @param {MouseEvent} event */
function ignoreSecondClick(event) {
  if (event.detail < 2 || !(event.target === dialog || event.target instanceof HTMLButtonElement)) return;
  event.preventDefault();
  event.stopPropagation();
}

dialog.addEventListener("mousedown", ignoreSecondClick);
dialog.addEventListener("click", ignoreSecondClick, { capture: true });
dialog.addEventListener("input", showEffect);
dialog.addEventListener("submit", (event) => {
  event.preventDefault();
  if (proposed) run(proposed);
});
dialog.addEventListener("cancel", () => running?.abort());
close.addEventListener("click", () => (running ? running.abort() : dialog.close()));
window.addEventListener("hashchange", () => running || dialog.close());
