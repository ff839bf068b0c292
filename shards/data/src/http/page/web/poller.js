// Repeats a task: never twice at once, and not while the tab is hidden.

const RETRY_AFTER_BUG_MS = 5000;

export class Poller {
  #task;
  #timer = 0;
  #isRunning = false;
  #isDue = false;

  /** @param {() => Promise<number | null>} task Returns the milliseconds until its next run, or null for no more. */
  constructor(task) {
    this.#task = task;
    document.addEventListener("visibilitychange", () => this.#runIfDue());
  }

  /** Runs the task as soon as it may. */
  wake() {
    this.#isDue = true;
    this.#runIfDue();
  }

  async #runIfDue() {
    if (!this.#isDue || this.#isRunning || document.hidden) return;
    clearTimeout(this.#timer);
    this.#isDue = false;
    this.#isRunning = true;
    /** @type {number | null} */
    let pauseMs = RETRY_AFTER_BUG_MS;
    try {
      pauseMs = await this.#task();
    } finally {
      this.#isRunning = false;
      if (this.#isDue) this.#runIfDue();
      else if (pauseMs !== null) this.#timer = window.setTimeout(() => this.wake(), pauseMs);
    }
  }
}
