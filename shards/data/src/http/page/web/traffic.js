// A queue's rates and its SLA, over all brokers.

/** @import { QueueTraffic } from "./answers.js" */

import { get } from "./api.js";
import { Figures, addRemark, byId, element, setText } from "./dom.js";
import * as format from "./format.js";
import { showTrends } from "./trends.js";
import { Watch } from "./watch.js";

const panel = byId("queue-traffic");
const remark = addRemark(panel);
const figures = new Figures(panel.appendChild(element("dl", "figures")));

export function watchTraffic() {
  return new Watch(panel, {
    read: ({ name, kind, tenant }) => get("live/queue", { query: { queue: name, kind: kind ?? "durable" }, tenant }),
    show,
    isCheap: true,
  });
}

/** @param {QueueTraffic} traffic */
function show({ rates, counts, sla, missing }) {
  if (counts) showTrends(counts, missing.map(({ id }) => id).join());
  if ((!sla && figures.has("SLA")) || (!sla?.calls1h && figures.has("Failed calls, 1 h"))) figures.clear();
  figures.set("Pushed", rates ? `${format.compact(rates.pushed)}/s` : format.NONE);
  figures.set("Pushed size", rates ? `${format.size(rates.pushedBytes)}/s` : format.NONE);
  figures.set("Delivered", rates ? `${format.compact(rates.delivered)}/s` : format.NONE);
  const refused = rates?.refused;
  figures.set("Refused pushes", refused === undefined ? format.NONE : `${format.compact(refused)}/s`).className = refused ? "bad" : "";
  setText(remark, sla ? `target: ${sla.target}` : "no SLA is set");
  if (sla) {
    figures.set("SLA", sla.state).className = format.SLA_TONES[sla.state];
    figures.set("In time, 1 h", format.shareInTime(sla));
    figures.set("Overdue", format.count(sla.overdue));
    figures.set("Burn, 5 min", format.compact(sla.last5m.burnRate));
    figures.set("Burn, 1 h", format.compact(sla.last1h.burnRate));
    if (sla.calls1h) figures.set("Failed calls, 1 h", format.count(sla.calls1h.failed)).className = sla.calls1h.burnRate > 1 ? "warning" : "";
  }
  return format.lacking(missing.map(({ id }) => id));
}
