/**
 * Folds what controllers did to ReplicaSets and Pods under the change of their owner.
 *
 * Kubernetes records no manager for a delete. So one is folded only as far as its owner's change explains it, and a Pod
 * that somebody else deleted keeps its own row.
 */

/** @import { Entry } from "./past.js" */
/** @typedef {{ row: Entry, folded: Entry[], lastMs: number }} Group */
/** @typedef {{ group: Group, removals: number, isRemoved: boolean }} Trace An object's last group, and how many of its dependents may go. */

/** A change that comes later than this after the last one of a group is not taken for its consequence. */
const PAUSE_MS_MAX = 120_000;
const CONTROLLERS = ["kube-controller-manager", "kube-scheduler", "kubelet", "k3s"];
const DEPENDENTS = ["ReplicaSet", "Pod"];
const REVISION_ANNOTATION = "deployment.kubernetes.io/revision";

/** @param {Entry[]} entries In the order of their revisions. @returns {Group[]} */
export function fold(entries) {
  /** @type {Map<string | null, Trace>} */
  const traces = new Map();
  /** @type {Group[]} */
  const groups = [];
  for (const row of entries) {
    const ms = Date.parse(row.committed_at);
    const [own, owner] = [row.uid, row.owner_uid].map((uid) => {
      const trace = traces.get(uid);
      return trace && ms - trace.group.lastMs <= PAUSE_MS_MAX ? trace : undefined;
    });
    const cause = causeOf(row, own, owner);
    const group = cause ?? { row, folded: [], lastMs: ms };
    if (cause) {
      cause.folded.push(row);
      cause.lastMs = ms;
    } else {
      groups.push(group);
      if (owner && isRemoval(row)) {
        owner.group = group; // the replacement follows from this deletion
      }
    }
    const isStatus = row.action === "changed" && row.fields.every(({ path }) => /^status\b/.test(path));
    if (row.uid && !isStatus) {
      const removals = (own?.removals ?? 0) + removalsBy(row);
      traces.set(row.uid, { group, removals, isRemoved: isRemoval(row) || Boolean(own?.isRemoved) });
    }
  }
  return groups;
}

/** The group that explains a change. A deletion uses up one of its owner's removals. @param {Entry} row @param {Trace} [own] @param {Trace} [owner] */
function causeOf(row, own, owner) {
  if (row.entry !== "change" || (row.manager !== null && !CONTROLLERS.includes(row.manager))) {
    return undefined;
  }
  if (!DEPENDENTS.includes(row.full_kind ?? "")) {
    const isNumbered = row.fields.length === 1 && `${row.fields[0].path}${row.fields[0].new}`.includes(REVISION_ANNOTATION);
    return isNumbered && row.manager !== null ? own?.group : undefined;
  }
  if (!isRemoval(row)) {
    const isBinding = row.fields.some(({ path }) => path === "spec.nodeName");
    return row.manager !== null || isBinding ? owner?.group : undefined;
  }
  if (own?.isRemoved) {
    return own.group;
  }
  if (!owner?.removals) {
    return undefined;
  }
  owner.removals--;
  return owner.group;
}

/** @param {Entry} row */
function isRemoval(row) {
  return row.action === "deleted" || row.fields.some(({ path }) => path === "metadata.deletionTimestamp");
}

/** How many dependents a change makes its controller delete. @param {Entry} row */
function removalsBy(row) {
  if (isRemoval(row) || row.fields.some(({ path }) => path.startsWith("spec.template"))) {
    return Infinity;
  }
  const replicas = row.full_kind !== "Deployment" && row.fields.find(({ path }) => path === "spec.replicas");
  return replicas ? Math.max(0, Number(replicas.old) - Number(replicas.new)) : 0;
}
