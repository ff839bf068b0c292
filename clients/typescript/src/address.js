// Where a broker is, and how to open a socket to it.
import net from "node:net";
import tls from "node:tls";

export class Address {
  /** How often bytes have arrived from it. */
  reads = 0;
  /** @type {net.NetConnectOpts} */
  #where;
  /** @type {tls.ConnectionOptions | undefined} */
  #tls;

  /** @param {string} url @param {tls.ConnectionOptions | undefined} tlsOptions */
  constructor(url, tlsOptions) {
    // The URL may have a password, so no error shows it.
    const wrong = "a broker's URL is http://HOST:PORT, https://HOST:PORT or unix:///PATH, without user, query or fragment";
    if (!URL.canParse(url)) throw new TypeError(wrong);
    const { protocol, username, password, host, hostname, port, pathname, search, hash } = new URL(url);
    const isUnix = protocol === "unix:" && !host && pathname.startsWith("/");
    if (username || password || search || hash || !(isUnix || /^https?:$/.test(protocol))) throw new TypeError(wrong);
    if (tlsOptions && protocol === "http:") throw new TypeError(`\`tls\` is given, but ${url} is not https://`);
    this.url = url;
    this.isTls = protocol === "https:";
    this.root = isUnix ? "" : pathname.replace(/\/+$/, "");
    this.host = host || "localhost";
    const name = hostname.replace(/^\[|\]$/g, "");
    this.#where = isUnix ? { path: decodeURIComponent(pathname) } : { host: name, port: Number(port || (this.isTls ? 443 : 80)) };
    if (this.isTls) {
      this.#tls = { servername: net.isIP(name) ? undefined : name, secureContext: tls.createSecureContext(tlsOptions), ...tlsOptions };
    }
  }

  /** @param {net.OnReadOpts} onread @returns {net.Socket} */
  dial(onread) {
    const options = { ...this.#where, onread };
    return (this.#tls ? tls.connect({ ...this.#tls, ...options }) : net.connect(options)).setNoDelay();
  }
}
