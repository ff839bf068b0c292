// Who consumes a durable queue: its leases with their holders, and the members of its Kafka groups.

/** @import { KafkaMember, Lease, Leases } from "./answers.js" */
/** @import { Address } from "./links.js" */

import { proposeRelease } from "./actions.js";
import { get, path } from "./api.js";
import { addRemark, byId, setText } from "./dom.js";
import * as format from "./format.js";
import { Table } from "./table.js";
import { Watch } from "./watch.js";

/** From this age on a lease is highlighted. */
const OLD_MS = 60_000;

/** Each group takes a request. */
const KAFKA_GROUPS_MAX = 10;

/** @type {Table<Lease & {address: Address}>} */
const leases = new Table(byId("queue-leases"), {
  key: (row) => [row.group, row.id],
  columns: [
    { title: "Group", style: "name", text: (row) => format.group(row.group) },
    { title: "Partitions", style: "name wide", text: format.partitions },
    {
      title: "Held by",
      style: "name holder",
      text: (row) => format.holder(row.holder),
      tone: (row) => (row.holder ? "" : "faint"),
    },
    { title: "Broker", style: "name faint wide", text: (row) => row.holder?.broker ?? format.NONE },
    { title: "Messages", style: "number wide", text: (row) => format.shortCount(row.messages) },
    {
      title: "Age",
      style: "number short",
      text: (row) => format.age(row.ageMs),
      tone: (row) => (row.ageMs >= OLD_MS ? "warning" : ""),
    },
    { title: "Ends in", style: "number short wide", text: (row) => format.age(row.expiresInMs) },
    { title: "Action", style: "action", text: () => "Release", act: (row) => proposeRelease(row.address, row) },
  ],
});

/** @type {Table<KafkaMember & {group: string}>} */
const members = new Table(byId("queue-members"), {
  key: (row) => [row.group, row.clientId, row.host, row.instanceId],
  columns: [
    { title: "Group", style: "name", text: (row) => row.group },
    { title: "Client", style: "name", text: (row) => row.clientId ?? format.NONE },
    { title: "Instance", style: "name faint wide", text: (row) => row.instanceId ?? format.NONE },
    { title: "Host", style: "name", text: (row) => row.host ?? format.NONE },
    {
      title: "Partitions",
      style: "name",
      text: (row) => row.assignment.flatMap(({ partitions }) => partitions).join(", ") || format.NONE,
    },
  ],
});

export function watchLeases() {
  const remark = addRemark(byId("queue-leases"));
  return new Watch(byId("queue-leases"), {
    /** @returns {Promise<Leases>} */
    read: ({ name, tenant }) => get(path`resources/queues/${name}/leases`, { tenant }),
    show({ leases: found, more, next, missing }, address) {
      const rows = found.map((lease) => ({ ...lease, address }));
      leases.show(rows, "No worker holds a lease.");
      setText(remark, `${more ? `the ${rows.length} oldest` : "oldest first"}${next ? ", of the first partitions" : ""}`);
      return format.lacking(missing.map(({ id }) => id));
    },
  });
}

/** @param {() => string[]} kafkaGroups Those of the open queue, the furthest behind first. */
export function watchKafkaMembers(kafkaGroups) {
  const remark = addRemark(byId("queue-members"));
  return new Watch(byId("queue-members"), {
    read: (address) => Promise.all(kafkaGroups().slice(0, KAFKA_GROUPS_MAX).map((group) => readMembers(address, group))),
    show(groups) {
      const rows = groups.flatMap(({ rows }) => rows);
      members.show(rows, "No member is connected.");
      const isCut = kafkaGroups().length > KAFKA_GROUPS_MAX || groups.some(({ more }) => more);
      setText(remark, isCut ? "some are left out" : "");
    },
  });
}

/** @param {Address} address @param {string} group */
async function readMembers({ name, tenant }, group) {
  /** @type {{members: KafkaMember[], more: boolean}} */
  const { members, more } = await get(path`consumer-groups/${group}/members`, { query: { queue: name }, tenant });
  return { rows: members.map((member) => ({ ...member, group })), more };
}
