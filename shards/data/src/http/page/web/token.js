// The reader's token, and the form that asks for it. It stays in this tab, and never enters a URL.

import { byId, inputById, replaceText } from "./dom.js";

/** Brokers behind one proxy share an origin, and must not get each other's tokens. */
const STORAGE_KEY = `queen-token:${location.pathname}`;

const form = byId("token-form");
const input = inputById("token");
const problem = byId("token-problem");
const forget = byId("forget-token");

let token = withStorage((storage) => storage.getItem(STORAGE_KEY)) ?? null;

/**
 * A browser may forbid storage. The token then lasts until the next load.
 * @template T
 * @param {(storage: Storage) => T} use
 */
function withStorage(use) {
  try {
    return use(sessionStorage);
  } catch {
    return undefined;
  }
}

export function currentToken() {
  return token;
}

/** @param {() => void} onNewToken */
export function watchTokenForm(onNewToken) {
  forget.hidden = token === null;
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const pasted = input.value.trim().replace(/^(authorization:\s*)?bearer\s+/i, "");
    if (!/^[\x21-\x7e]+$/.test(pasted)) {
      replaceText(problem, "That is not a token: it has spaces or characters beyond ASCII.");
      return;
    }
    token = pasted;
    withStorage((storage) => storage.setItem(STORAGE_KEY, pasted));
    input.value = "";
    forget.hidden = false;
    onNewToken();
  });
  forget.addEventListener("click", () => {
    withStorage((storage) => storage.removeItem(STORAGE_KEY));
    // What the token has shown goes with it.
    location.reload();
  });
}

/** @param {{status: number, code: string, message: string}} refusal A 401 or a 403. */
export function askForToken({ status, code, message }) {
  let text = `The broker refused the token. ${message}.`;
  if (code === "auth_required") text = "Looking needs the role read-only, or admin with tenants. Actions need read-write.";
  else if (code === "token_expired") text = "The token has expired. Paste a new one.";
  else if (status === 403) text = `This token may not see the overview. ${message}.`;
  replaceText(problem, text);
  problem.classList.toggle("bad", code !== "auth_required");
  if (form.hidden) {
    form.hidden = false;
    input.focus();
  }
}

export function hideTokenForm() {
  form.hidden = true;
}
