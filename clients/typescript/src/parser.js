// Parses HTTP/1.1 responses, and does no I/O. Node's own client cannot pipeline.

const HEAD_BYTES_MAX = 64 << 10;
// For a response, or for one line of a streamed one.
const BODY_BYTES_MAX = 256 << 20;
const FIELDS = /\r\n(content-length|transfer-encoding|connection|retry-after|x-queen-ignored):[ \t]*([^\r]*)/gi;

/** @typedef {{ status: number, keepsAlive: boolean, retryAfterMs: number | undefined, ignored: string | undefined }} Head */

export class Parser {
  /** If set, it gets the bodies of 200 responses as they arrive, in whole lines. @type {((lines: string) => void) | undefined} */
  onLines;
  /** Whether the request was a HEAD, whose response has no body. */
  isHeadOnly = false;
  #onResponse;
  /** @type {"head" | "sized" | "chunkSize" | "chunk" | "chunkEnd" | "trailer" | "untilClose"} */
  #state = "head";
  /** @type {Head} */
  #head = { status: 0, keepsAlive: true, retryAfterMs: undefined, ignored: undefined };
  /** Of the body or the chunk. */
  #bytesLeft = 0;
  /** The start of a head or of a line between chunks. */
  #unfinished = "";
  /** @type {Buffer[]} */
  #held = [];
  #heldBytes = 0;

  /** @param {(head: Head, body: string) => void} onResponse */
  constructor(onResponse) {
    this.#onResponse = onResponse;
  }

  /** Takes the first `length` bytes, and keeps no reference to them. Throws if they are no HTTP. @param {Buffer} data @param {number} length */
  feed(data, length) {
    if (this.#unfinished) {
      data = Buffer.concat([Buffer.from(this.#unfinished, "latin1"), data.subarray(0, length)]);
      length = data.length;
      this.#unfinished = "";
    }
    // It has the same offsets, and a string is faster to search.
    const text = data.toString("latin1", 0, length);
    for (let at = 0; at < length; ) {
      if (this.#state === "sized" || this.#state === "chunk" || this.#state === "untilClose") {
        const end = Math.min(length, at + this.#bytesLeft);
        this.#onBody(data, at, end);
        at = end;
        continue;
      }
      const mark = this.#state === "head" ? "\r\n\r\n" : "\r\n";
      const end = text.indexOf(mark, at);
      if (end < 0) {
        if (length - at > HEAD_BYTES_MAX) throw new Error(`the head of a response is larger than ${HEAD_BYTES_MAX} bytes`);
        this.#unfinished = text.slice(at);
        return;
      }
      if (this.#state === "head") this.#onHead(text.slice(at, end));
      else this.#onFraming(text.slice(at, end));
      at = end + mark.length;
    }
  }

  /** The peer has closed, which ends a body that has no length. */
  end() {
    if (this.#state === "untilClose") this.#finish();
  }

  /** @param {string} text */
  #onHead(text) {
    if (!/^HTTP\/1\.[01] \d{3}\b/.test(text)) throw new Error(`the response is no HTTP: ${JSON.stringify(text.slice(0, 40))}`);
    const status = Number(text.slice(9, 12));
    if (status < 200) return;
    /** @type {Head} */
    const head = (this.#head = { status, keepsAlive: text[7] === "1", retryAfterMs: undefined, ignored: undefined });
    let bytes = Infinity;
    let isChunked = false;
    for (let field; (field = FIELDS.exec(text)); ) {
      const name = field[1].toLowerCase();
      const value = field[2].trimEnd();
      const number = /^\d{1,15}$/.test(value) ? Number(value) : NaN;
      if (name === "content-length") bytes = number;
      else if (name === "transfer-encoding") isChunked = /chunked$/i.test(value);
      else if (name === "connection") head.keepsAlive &&= !/\bclose\b/i.test(value);
      else if (name === "retry-after") head.retryAfterMs = number * 1000 || undefined;
      else head.ignored = value;
    }
    if (Number.isNaN(bytes)) throw new Error("the response's content-length is no number");
    if (this.isHeadOnly || status === 204 || status === 304 || (!isChunked && !bytes)) return this.#finish();
    this.#bytesLeft = bytes;
    this.#state = isChunked ? "chunkSize" : bytes < Infinity ? "sized" : "untilClose";
    if (this.#state === "untilClose") head.keepsAlive = false;
  }

  /** @param {string} line */
  #onFraming(line) {
    if (this.#state === "trailer") {
      if (!line) this.#finish();
    } else if (this.#state === "chunkEnd" && !line) {
      this.#state = "chunkSize";
    } else if (this.#state === "chunkSize" && /^[\da-f]{1,12}\s*(;|$)/i.test(line)) {
      this.#bytesLeft = parseInt(line, 16);
      this.#state = this.#bytesLeft ? "chunk" : "trailer";
    } else {
      throw new Error("the response has a malformed chunk");
    }
  }

  /** @param {Buffer} data @param {number} start @param {number} end */
  #onBody(data, start, end) {
    this.#bytesLeft -= end - start;
    if (this.onLines && this.#head.status === 200) {
      let linesEnd = end;
      while (linesEnd > start && data[linesEnd - 1] !== 10) linesEnd--;
      if (linesEnd > start) this.onLines(this.#take(data, start, linesEnd));
      start = linesEnd;
    }
    if (this.#state === "sized" && !this.#bytesLeft) return this.#finish(this.#take(data, start, end));
    if (start < end) this.#hold(Buffer.from(data.subarray(start, end)));
    if (!this.#bytesLeft) this.#state = "chunkEnd";
  }

  /** @param {Buffer} part */
  #hold(part) {
    this.#heldBytes += part.length;
    if (this.#heldBytes > BODY_BYTES_MAX) throw new Error(`a response is larger than ${BODY_BYTES_MAX} bytes`);
    this.#held.push(part);
  }

  /** The text of what is held, and of these bytes. @param {Buffer} data @param {number} start @param {number} end */
  #take(data, start, end) {
    if (!this.#heldBytes) return data.toString("utf8", start, end);
    this.#hold(data.subarray(start, end));
    return this.#takeHeld();
  }

  #takeHeld() {
    if (!this.#heldBytes) return "";
    this.#heldBytes = 0;
    return Buffer.concat(this.#held.splice(0)).toString();
  }

  #finish(body = this.#takeHeld()) {
    this.#state = "head";
    this.#onResponse(this.#head, body);
  }
}
