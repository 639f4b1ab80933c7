/**
 * The Cluster area: the actors, their health and events, and membership changes.
 */
import { post } from "../shared/calls.js";
import { liveLines } from "../shared/chart.js";
import { showError } from "../shared/components.js";
import { busy, element, fill, notice, remark } from "../shared/dom.js";
import { count, time } from "../shared/format.js";
import { followLines } from "../shared/streams.js";
import { makeActors } from "./cluster/actors.js";
import { changeMembers } from "./cluster/changes.js";
import { makeEvents } from "./cluster/events.js";
import { makeLatency } from "./cluster/latency.js";

/** @import { Series } from "../shared/chart.js" */
/** @import { Condition } from "./cluster/overview.js" */

/** How long request rates are kept while the page is open. */
const CHART_MINUTES = 5;
/** A rate over a shorter interval is mostly noise. */
const SECONDS_MIN = 0.9;

const NOTICE_CLASSES = { critical: "notice bad", warning: "notice warn", info: "notice" };

/** @type {Area["open"]} */
export function open(place, signal) {
  const state = element("div", { class: "cluster-state" });
  const notices = element("div", { class: "notices" });
  const actors = makeActors();
  const latency = makeLatency();
  const events = makeEvents();
  const rates = liveLines({ kind: "instant", x: "time", y: "requests per second", height: 180 });
  /** @type {Series[]} */
  const series = [
    { name: "writes", points: [] },
    { name: "reads", points: [] },
  ];
  let isFirst = true;
  let isRoot = true;
  /** @type {Overview | null} */
  let last = null;

  /** @param {Overview} overview */
  function received(overview) {
    if (!overview.members) {
      fill(place, element("div", { class: "notices" }, showNotices(overview)));
      isFirst = true;
      return;
    }
    if (isFirst || isRoot !== (overview.events !== null)) {
      isFirst = false;
      isRoot = overview.events !== null;
      fill(place, content());
    }
    last = overview;
    const now = Date.parse(overview.time);
    if (overview.seconds > SECONDS_MIN) {
      series[0].points.push([now, overview.writes_per_second]);
      series[1].points.push([now, overview.reads_per_second]);
    }
    for (const { points } of series) {
      while (points.length && points[0][0] < now - CHART_MINUTES * 60_000) {
        points.shift();
      }
    }
    rates.update(series);
    fill(state, showState(overview));
    fill(notices, showNotices(overview));
    actors.update(overview);
    latency.update(overview);
    events.add(overview.events ?? []);
  }

  /** Only the events remain true when the overviews stop. */
  function lost() {
    isFirst = true;
    fill(
      place,
      element(
        "div",
        { class: "cluster-state" },
        element("h1", {}, last?.name ?? "Cluster", " ", element("span", { class: "badge warn" }, "state unknown")),
        element("p", {}, "The gateway sends no status.", last && [" The last one is from ", time(last.time), "."]),
      ),
      last?.events && element("section", {}, element("h2", {}, "Events until then"), events.element),
    );
  }

  /** Users who are not root get no events, and no buttons that would be refused. */
  function content() {
    place.classList.toggle("is-read-only", !isRoot);
    const section = (/** @type {string} */ title, /** @type {string} */ about, /** @type {Node[]} */ ...parts) =>
      element("section", {}, element("h2", {}, title), about && remark(about), parts);
    return [
      state,
      notices,
      section("Members", "", actors.members, element("div", { class: "buttons changes" }, addButtons())),
      section("Actor placement", "", actors.nodes),
      element(
        "div",
        { class: "columns" },
        section("Requests per second", `All gateways, over up to ${CHART_MINUTES} minutes.`, rates.chart),
        section("Latency by stage", "In the last 10 seconds.", latency.table),
      ),
      isRoot
        ? section("Events", "Newest first. “etcray logs” shows the full log.", events.element)
        : section("Events", "The event log and membership changes require the role root."),
    ];
  }

  place.append(busy("Loading…"));
  followLines(
    (until) => post("cluster?follow=true", null, { signal: until, isRepeated: true }),
    received,
    lost,
    (error) => fill(place, showError(error)),
    signal,
  );
  return () => {};
}

function addButtons() {
  return [
    element("button", { onclick: () => changeMembers({ change: "add" }) }, "Add a member"),
    element("button", { onclick: () => changeMembers({ change: "resize" }) }, "Resize"),
  ];
}

/** @param {Overview} overview */
function showState(overview) {
  const { ready, healthy, members, state } = overview;
  const tone = !ready ? "bad" : healthy ? "good" : "warn";
  const word = ready && !healthy ? `${state}, but needs attention` : state;
  const revision = Math.max(...members.map((member) => member.revision));
  /** @type {[string, string, string?][]} */
  const facts = [
    ["Leader", members.find((member) => member.is_leader)?.name ?? "unknown"],
    ["Revision", count(revision)],
    ["Writes", `${count(overview.writes_per_second)} /s`],
    ["Reads", `${count(overview.reads_per_second)} /s`],
    ["Connections", count(overview.connections), "At this gateway"],
    ["Watchers", count(overview.watchers), "At this gateway"],
    ["Waiting requests", count(overview.waiting_requests), "At this gateway"],
  ];
  return [
    element("h1", {}, overview.name, " ", element("span", { class: `badge ${tone}` }, word)),
    element(
      "dl",
      { class: "facts" },
      facts.map(([name, value, title]) => element("div", { title }, element("dt", {}, name), element("dd", {}, value))),
    ),
  ];
}

/** @param {Overview} overview */
function showNotices({ problem, causes }) {
  return [...causes.map(showCondition), problem && notice(`Not up to date: ${problem}.`)];
}

/** @param {Condition} condition */
function showCondition({ name, severity, host, since_ms, message, advice }) {
  const where = [severity, host && `on ${host}`, since_ms && `since ${new Date(since_ms).toLocaleString()}`];
  return element(
    "p",
    { class: NOTICE_CLASSES[severity], role: severity === "critical" ? "alert" : undefined },
    element("strong", {}, name),
    ` (${where.filter(Boolean).join(", ")}): ${message}.`,
    advice && ` ${advice}.`,
  );
}
