/**
 * The table of members, and all actors grouped by machine.
 */
import { element, fill, plainList, quiet } from "../../shared/dom.js";
import { bytes, count } from "../../shared/format.js";
import { liveTable } from "../../shared/live_table.js";
import { changeMembers } from "./changes.js";
import { stateOf } from "./overview.js";

/** @import { Actor, Member } from "./overview.js" */

/** @type {Column<Member>[]} */
const COLUMNS = [
  { name: "Member", text: ({ name, id }) => `${name} ${id}`, show: ({ name, id }) => element("span", { title: `id ${id}` }, name) },
  {
    name: "Role",
    text: roleOf,
    show: (member) => element("span", { class: member.is_leader ? "badge good" : "badge" }, roleOf(member)),
  },
  {
    name: "State",
    text: stateOf,
    show: (member) => element("span", { class: lookOf(member) }, stateOf(member)),
  },
  { name: "Lag", title: "Log entries not yet applied", isNumber: true, text: ({ lag }) => count(lag) },
  {
    name: "Data",
    title: "Size of its tables on disk",
    isNumber: true,
    text: ({ size_bytes, size_in_use_bytes = 0, quota_bytes = 0 }) =>
      `${bytes(size_bytes)}${quotaOf(size_in_use_bytes, quota_bytes)}`,
  },
  { name: "Disk free", isNumber: true, text: ({ free_bytes }) => (free_bytes ? bytes(free_bytes) : "–") },
  { name: "Memory", isNumber: true, text: ({ memory_bytes }) => (memory_bytes ? bytes(memory_bytes) : "–") },
  { name: "CPU", title: "Percent of one core", isNumber: true, text: ({ cpu_share = 0 }) => `${Math.round(cpu_share * 100)} %` },
  { name: "Reads", title: "Range requests served", isNumber: true, text: ({ reads_per_second = 0 }) => `${count(reads_per_second)} /s` },
  { name: "", text: (member) => `${member.name} ${roleOf(member)}`, show: actions },
];

/** The share of the quota that is used, once it reaches half. @param {number} used @param {number} quota */
function quotaOf(used, quota) {
  return quota && used * 2 >= quota ? `, ${Math.round((used / quota) * 100)} % of the quota` : "";
}

/** @param {Member} member */
function roleOf({ role, is_leader, learner }) {
  if (role === "unknown") {
    return role;
  }
  return is_leader ? "leader" : learner ? "learner" : "follower";
}

/** The CSS class for an actor's state; none if it is healthy. @param {Actor} actor */
function lookOf(actor) {
  if (stateOf(actor) === "serving") {
    return "";
  }
  return actor.phase === "opening" ? "warn-text" : "bad-text";
}

/** @param {Member} member */
function actions({ name, is_leader, learner }) {
  const action = (/** @type {string} */ label, /** @type {string} */ change) =>
    element("button", { "aria-label": `${label} ${name}`, onclick: () => changeMembers({ change, member: name }) }, label);
  return element(
    "div",
    { class: "buttons changes" },
    !is_leader && !learner && action("Make leader", "lead"),
    learner ? action("Promote", "promote") : action("Replace", "replace"),
    action("Remove", "remove"),
  );
}

export function makeActors() {
  const { table, update } = liveTable("Members", COLUMNS, ({ id }) => id);
  const nodes = element("div", { class: "nodes" });
  let shown = "";
  return {
    members: element("div", { class: "wide-table" }, table),
    nodes,
    /** @param {Overview} overview */
    update: (overview) => {
      update(overview.members);
      const places = placesOf(overview);
      if (JSON.stringify(places) !== shown) {
        shown = JSON.stringify(places);
        fill(nodes, places.map(showNode));
      }
    },
  };
}

/** @typedef {{ node: string, actors: { name: string, about: string, look: string }[] }} Place */

/** @param {Overview} overview @returns {Place[]} */
function placesOf({ members, gateways, history, history_standbys, supervisor }) {
  const all = [
    ...members.map((one) => ({ ...one, about: roleOf(one) })),
    ...gateways.map((one) => ({ ...one, about: one.endpoint + (one.is_this ? ", this page" : "") })),
    ...(history ? [history, ...history_standbys] : []).map((one) => ({
      ...one,
      about: one.building || `${one === history ? "" : "standby, "}${count(one.rows)} revisions, ${bytes(one.size_bytes)}${lagOf(one.lag_revisions)}`,
    })),
    { ...supervisor, name: "supervisor", about: "", phase: "serving", explanation: "", restarts: 0, silent_seconds: 0 },
  ];
  /** @type {Map<string, Place>} */
  const places = new Map();
  for (const actor of all) {
    const node = actor.node || actor.ray_node.slice(0, 8) || "no node yet";
    const place = places.get(node) ?? { node, actors: [] };
    const look = lookOf(actor);
    const restarts = actor.restarts === 1 ? "restarted once" : `restarted ${count(actor.restarts)} times`;
    const about = [actor.about, look && stateOf(actor), actor.restarts > 0 && restarts].filter(Boolean).join(", ");
    place.actors.push({ name: actor.name, about, look });
    places.set(node, place);
  }
  return [...places.values()].toSorted((one, other) => one.node.localeCompare(other.node));
}

/** @param {number} revisions */
function lagOf(revisions) {
  return revisions ? `, ${count(revisions)} behind` : "";
}

/** @param {Place} place */
function showNode({ node, actors }) {
  const rows = actors.map(({ name, about, look }) =>
    element("li", { class: look }, element("strong", {}, name), about && quiet(` ${about}`)),
  );
  return element("section", { class: "node" }, element("h3", { title: "Ray node" }, node), plainList(rows));
}
