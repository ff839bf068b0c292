// The addresses of the page's views, in the fragment of the URL.

/** @import { Kind } from "./answers.js" */

/** @typedef {{name: string, kind: Kind | null, tenant: string | null}} Address Without a kind, either will do. */

/** @param {Address} address */
export function linkToQueue({ name, kind, tenant }) {
  return `#${new URLSearchParams({ queue: name, ...(kind && { kind }), ...(tenant && { tenant }) })}`;
}

/** @param {string} fragment @returns {Address | null} */
export function addressIn(fragment) {
  const { queue, kind, tenant } = Object.fromEntries(new URLSearchParams(fragment.slice(1)));
  if (!queue) return null;
  return { name: queue, kind: kind === "durable" || kind === "ephemeral" ? kind : null, tenant: tenant || null };
}

/** @param {{id: string}} member */
export function linkToBroker({ id }) {
  return `#${new URLSearchParams({ broker: id })}`;
}

/** @param {string} fragment */
export function brokerIn(fragment) {
  return new URLSearchParams(fragment.slice(1)).get("broker") || null;
}
