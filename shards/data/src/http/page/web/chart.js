// A chart of the last minutes. Its legend has the current figures, or those of the second that the reader points at.

/** @import { Series } from "./answers.js" */

import { Figures, addRemark, byId, element, setText } from "./dom.js";
import { HISTORY_MS } from "./feed.js";
import { timeOfDay } from "./format.js";

/** index.html loads it as a classic script. @type {typeof import("./vendor/uPlot.js")} */
const Plot = Reflect.get(window, "uPlot");

const HEIGHT_PX = 150;
const SPAN_MS_MIN = 60_000;
const TICKS_MS = [10, 15, 30, 60, 120, 300].map((seconds) => seconds * 1000);

/** @typedef {{timeMs: number, [topic: string]: Series | number}} ChartPoint It has the values of each chart's topic. */

/**
 * @typedef {object} Options
 * @property {[label: string, colour: string][]} lines The colours are names of variables in page.css.
 * @property {(value: number | null) => string} format
 * @property {boolean} isLogarithmic
 */

export class Chart {
  #topic;
  #options;
  #remark;
  #legend;
  #plot;
  #frame = element("div", "chart");
  #peak = element("p", "peak");
  /** @type {{timeMs: number, values: Series}[]} */
  #points = [];
  /** @type {{values: Series, remark: string}} */
  #current = { values: [], remark: "" };

  /** @param {string} topic Also the id of its panel. @param {Options} options */
  constructor(topic, options) {
    const panel = byId(topic);
    const legend = element("dl", "figures legend");
    this.#topic = topic;
    this.#options = options;
    this.#remark = addRemark(panel);
    this.#legend = new Figures(legend);
    for (const [label, colour] of options.lines) this.#legend.set(label, "").parentElement?.classList.add(colour);
    panel.append(legend, this.#frame, this.#peak);

    this.#plot = new Plot(plotOptions(options, () => this.#showLegend()), undefined, this.#frame);
    this.#frame.tabIndex = 0;
    this.#frame.role = "img";
    this.#frame.ariaLabel = `Chart: ${panel.querySelector("h2")?.textContent}. The arrow keys go through its seconds.`;
    this.#frame.addEventListener("keydown", (event) => this.#step(event));
    this.#frame.addEventListener("blur", () => this.#plot.setCursor({ left: -10, top: -10 }));
    new ResizeObserver(([{ contentRect }]) => {
      if (contentRect.width > 0) this.#plot.setSize({ width: Math.floor(contentRect.width), height: HEIGHT_PX });
    }).observe(this.#frame);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#plot.redraw(false));
  }

  /** @param {ChartPoint[]} points @param {Series} values The current figure of each line. @param {string} remark */
  show(points, values, remark) {
    const { lines, isLogarithmic } = this.#options;
    this.#points = points.map((point) => ({ timeMs: point.timeMs, values: /** @type {Series} */ (point[this.#topic]) }));
    this.#current = { values, remark };
    const columns = lines.map((_, line) => {
      const column = this.#points.map((point) => point.values[line]);
      // A logarithmic axis has no zero. On the other, a protocol that nobody uses gets no line.
      if (isLogarithmic) return column.map((value) => (value === null ? null : Math.max(value, 1)));
      return column.some(Boolean) ? column : column.map(() => null);
    });
    this.#plot.setData([points.map(({ timeMs }) => timeMs), ...columns]);
    this.#showLegend();
    setText(this.#peak, this.#describePeak());
  }

  #showLegend() {
    const point = this.#points[this.#plot?.cursor.idx ?? -1];
    const values = point?.values ?? this.#current.values;
    setText(this.#remark, point ? `at ${timeOfDay(point.timeMs)}` : this.#current.remark);
    this.#options.lines.forEach(([label], line) => this.#legend.set(label, this.#options.format(values[line] ?? null)));
  }

  #describePeak() {
    let peak = { value: 0, line: 0, timeMs: 0 };
    for (const { timeMs, values } of this.#points) {
      values.forEach((value, line) => {
        if (value && value >= peak.value) peak = { value, line, timeMs };
      });
    }
    if (peak.value === 0) return "None in this period";
    const { lines, format } = this.#options;
    return `Peak: ${lines[peak.line][0]} ${format(peak.value)} at ${timeOfDay(peak.timeMs)}`;
  }

  /** @param {KeyboardEvent} event */
  #step(event) {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction || event.altKey || event.metaKey || this.#points.length === 0) return;
    event.preventDefault();
    const wanted = (this.#plot.cursor.idx ?? this.#points.length) + direction * (event.shiftKey ? 10 : 1);
    const { timeMs } = this.#points[Math.max(0, Math.min(wanted, this.#points.length - 1))];
    this.#plot.setCursor({ left: this.#plot.valToPos(timeMs, "x"), top: 0 });
  }
}

/** Reads a colour anew at each use, since the system may turn dark. @param {string} name */
function colour(name) {
  return () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
}

/** @param {Options} options @param {() => void} onCursor @returns {import("./vendor/uPlot.js").Options} */
function plotOptions({ lines, format, isLogarithmic }, onCursor) {
  const axis = {
    stroke: colour("faint"),
    font: `11px ${getComputedStyle(document.body).fontFamily}`,
    ticks: { show: false },
    grid: { stroke: colour("line"), width: 1 },
  };
  return {
    width: 300,
    height: HEIGHT_PX,
    ms: 1,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    hooks: { setCursor: [onCursor] },
    scales: {
      x: { range: (plot) => timeRange(plot.data[0]) },
      y: isLogarithmic
        ? { distr: 3, range: (_, min, max) => decades(min ?? 10, max ?? 1000) }
        : { range: (_, __, max) => [0, Math.max(max ?? 0, 4) * 1.1] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        gap: 9,
        space: 70,
        incrs: TICKS_MS,
        values: (_, times) => timeLabels(times),
      },
      {
        ...axis,
        size: 54,
        space: 28,
        values: (_, values) => values.map(format),
        ...(isLogarithmic && { splits: (_, __, min, max) => powersOfTen(min, max), filter: (_, values) => values }),
      },
    ],
    series: [
      {},
      ...lines.map(([, name]) => ({
        stroke: colour(name),
        width: 1.25,
        points: { show: false, filter: lonePoints, size: 4, fill: colour(name) },
      })),
    ],
  };
}

/** A young broker's chart grows from one minute to ten. @param {ArrayLike<number>} times @returns {[number, number]} */
function timeRange(times) {
  const last = times[times.length - 1] ?? Date.now();
  return [last - Math.min(Math.max(last - (times[0] ?? last), SPAN_MS_MIN), HISTORY_MS), last];
}

/** @param {number[]} times */
function timeLabels(times) {
  const hasSeconds = times.some((ms) => ms % 60_000 !== 0);
  return times.map((ms) => timeOfDay(ms).slice(0, hasSeconds ? 8 : 5));
}

/** The powers of ten around two values. @param {number} min @param {number} max @returns {[number, number]} */
function decades(min, max) {
  return [10 ** Math.floor(Math.log10(min)), 10 ** (Math.floor(Math.log10(max)) + 1)];
}

/** @param {number} min @param {number} max */
function powersOfTen(min, max) {
  const powers = [];
  for (let power = min; power <= max; power *= 10) powers.push(power);
  return powers;
}

/**
 * Points without a neighbour, which a line would not show.
 * @param {import("./vendor/uPlot.js")} plot
 * @param {number} line
 */
function lonePoints(plot, line) {
  const values = Array.from(plot.data[line]);
  return values.flatMap((value, at) => (value != null && values[at - 1] == null && values[at + 1] == null ? [at] : []));
}
