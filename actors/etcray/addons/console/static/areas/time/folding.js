/**
 * Folds what controllers did under the change that explains it.
 *
 * Each change leads to *expectations*: a ReplicaSet that shrinks by two expects two deletions of its Pods, and a Pod that
 * somebody deleted expects one replacement. A later change is folded only if it meets an expectation, and uses it up.
 * Every other change keeps its own row. Kubernetes records no manager for a deletion, so numbers and times decide those.
 */

/** @typedef {{ row: Entry, folded: Entry[] }} Group */
/**
 * @typedef {object} Expectation
 * @property {string | null} about The UID of the expected change's object or of its owner, or an `endpointsName`.
 * @property {(row: Entry) => boolean} matches
 * @property {number} left How many more changes it explains.
 * @property {number} waitMs How long it waits for the next one.
 * @property {"up" | "down" | "scale" | "rollout"} [topic] What it is part of: see `SUPERSEDED`.
 */
/** @typedef {Expectation & { group: Group, sinceMs: number }} Pending */

/** A controller reacts to a change within this time. */
const REACTION_MS_MAX = 15_000;
/** This is how long a step may take that waits for a Pod to start or to end. */
const PAUSE_MS_MAX = 120_000;
const CONTROLLERS = ["kube-controller-manager", "kube-scheduler", "kubelet", "k3s"];
const DEPENDENTS = ["ReplicaSet", "Pod", "ControllerRevision", "Endpoints", "EndpointSlice"];
/** An expectation with one of these topics ends those about the same object that have the other. */
const SUPERSEDED = { up: "down", down: "up", scale: "scale", rollout: "rollout" };
const REVISION_ANNOTATION = "deployment.kubernetes.io/revision";
const DESIRED_REPLICAS = 'metadata.annotations["deployment.kubernetes.io/desired-replicas"]';

/** @param {Entry[]} entries In the order of their revisions. @returns {Group[]} */
export function fold(entries) {
  /** @type {Group[]} */
  const groups = [];
  /** The newest comes last. @type {Pending[]} */
  let pending = [];
  /** The revision at which each object was created, by UID. @type {Map<string | null, number>} */
  const created = new Map();
  /** The UIDs of the objects whose deletion has begun. @type {Set<string | null>} */
  const removed = new Set();
  for (const row of entries) {
    if (row.entry !== "change" || !row.uid) {
      groups.push({ row, folded: [] });
      pending = row.entry === "gap" ? [] : pending;
      continue;
    }
    const ms = Date.parse(row.committed_at);
    pending = pending.filter((one) => one.left > 0 && ms - one.sinceMs <= one.waitMs);
    const isEnding = removed.has(row.uid);
    const cause = causeOf(row, isEnding, pending);
    const group = cause?.group ?? { row, folded: [] };
    if (cause) {
      group.folded.push(row);
      cause.left--;
      cause.sinceMs = ms;
    } else {
      groups.push(group);
    }
    if (row.action === "created") {
      created.set(row.uid, row.mod_revision);
    } else if (isRemoval(row)) {
      removed.add(row.uid);
    }
    const added = isEnding ? [] : expectationsOf(row, cause, created);
    pending = pending.filter((old) => !added.some((one) => supersedes(one, old)));
    pending.push(...added.map((one) => ({ ...one, group, sinceMs: ms })));
  }
  return groups;
}

/**
 * The newest expectation that a change meets. Only the first step of a deletion counts for the object's owner.
 * @param {Entry} row @param {boolean} isEnding @param {Pending[]} pending
 */
function causeOf(row, isEnding, pending) {
  const isUnrecorded = isRemoval(row) || isEnding || Boolean(fieldOf(row, "spec.nodeName"));
  if (row.manager === null ? !isUnrecorded : !CONTROLLERS.includes(row.manager)) {
    return undefined;
  }
  const owner = row.full_kind === "Endpoints" ? endpointsName(row) : row.owner_uid;
  const names = owner && !isEnding && isDependent(row) ? [row.uid, owner] : [row.uid];
  return pending.filter((one) => names.includes(one.about) && one.matches(row)).at(-1);
}

/** @param {Expectation} one @param {Expectation} old */
function supersedes(one, old) {
  return one.about === old.about && one.topic !== undefined && SUPERSEDED[one.topic] === old.topic;
}

/** @param {Entry} row @param {Pending | undefined} cause @param {Map<string | null, number>} created @returns {Expectation[]} */
function expectationsOf(row, cause, created) {
  if (isRemoval(row)) {
    return afterRemoval(row, cause, created);
  }
  if (isStatus(row)) {
    return [];
  }
  const found = row.full_kind === "Deployment" ? afterDeploymentChange(row) : afterChange(row, created);
  if (isDependent(row) && (cause || row.action === "created")) {
    found.push(eventually(row.uid, (next) => next.uid === row.uid && (isStatus(next) || Boolean(fieldOf(next, "spec.nodeName")))));
  }
  return found;
}

/** @param {Entry} row @param {Pending | undefined} cause @param {Map<string | null, number>} created */
function afterRemoval(row, cause, created) {
  const found = [eventually(row.uid, (next) => next.uid === row.uid || isRemoval(next))];
  if (row.full_kind === "Service") {
    found.push(promptly(endpointsName(row), isRemoval, 1));
  }
  if (!cause || cause.topic === "rollout") {
    found.push(eventually(row.owner_uid, (next) => next.action === "created" && next.full_kind === row.full_kind, 1));
  }
  if (cause?.topic === "rollout") {
    // The rollout has begun. A StatefulSet goes on with the next lower ordinal.
    const start = cause.group.row;
    const isNext = (/** @type {Entry} */ next) => start.full_kind !== "StatefulSet" || ordinalOf(next) === ordinalOf(row) - 1;
    found.push({ ...eventually(row.owner_uid, (next) => removesOlderPod(next, start, created) && isNext(next), 1), topic: "rollout" });
  }
  return found;
}

/** A Deployment creates and scales ReplicaSets. It does not explain their deletion. @param {Entry} row */
function afterDeploymentChange(row) {
  const isWrite = (/** @type {Entry} */ next) => next.full_kind === "ReplicaSet" && !isRemoval(next) && !isStatus(next);
  const replicas = fieldOf(row, "spec.replicas");
  /** @type {Expectation[]} */
  const found = [];
  if (row.action === "created" || touches(row, "spec.template") || touches(row, "spec.paused")) {
    found.push({ ...eventually(row.uid, (next) => isWrite(next) || isNumbering(next)), topic: "rollout" });
  }
  if (replicas) {
    const isScaled = (/** @type {Entry} */ next) => fieldOf(next, "spec.replicas")?.new === replicas.new || touches(next, DESIRED_REPLICAS);
    found.push({ ...promptly(row.uid, (next) => isWrite(next) && isScaled(next)), topic: "scale" });
  }
  if (touches(row, "metadata.annotations") && !isNumbering(row)) {
    found.push(promptly(row.uid, (next) => isWrite(next) && touchesOnly(next, "metadata.annotations"), 1));
  }
  return found;
}

/** What follows from a change of any other object that may own Pods. @param {Entry} row @param {Map<string | null, number>} created */
function afterChange(row, created) {
  const isOrdered = row.full_kind === "StatefulSet";
  const expect = isOrdered ? eventually : promptly;
  /** @type {Expectation[]} */
  const found = [];
  if (row.action === "created") {
    found.push({ ...expect(row.uid, (next) => next.action === "created"), topic: "up" });
  }
  if (touches(row, "spec.template") && (isOrdered || row.full_kind === "DaemonSet")) {
    found.push(promptly(row.uid, (next) => next.full_kind === "ControllerRevision" && !isRemoval(next), 1));
    found.push({ ...promptly(row.uid, (next) => removesOlderPod(next, row, created), 1), topic: "rollout" });
  }
  const replicas = fieldOf(row, "spec.replicas");
  if (replicas) {
    const [before, after] = [Number(replicas.old), Number(replicas.new)];
    const isStep = (/** @type {Entry} */ next) => (after > before ? next.action === "created" : isRemoval(next));
    const isAffected = (/** @type {Entry} */ next) => !isOrdered || ordinalOf(next) >= Math.min(before, after);
    const matches = (/** @type {Entry} */ next) => next.full_kind === "Pod" && isStep(next) && isAffected(next);
    found.push({ ...expect(row.uid, matches, Math.abs(after - before)), topic: after > before ? "up" : "down" });
    if (row.owner_uid && !CONTROLLERS.includes(row.manager ?? "")) {
      // The owner undoes a scale by hand.
      found.push(promptly(row.uid, (next) => fieldOf(next, "spec.replicas")?.new === replicas.old, 1));
    }
  }
  return found;
}

/** @param {string | null} about @param {(row: Entry) => boolean} matches @returns {Expectation} */
function promptly(about, matches, left = Infinity) {
  return { about, matches, left, waitMs: REACTION_MS_MAX };
}

/** @param {string | null} about @param {(row: Entry) => boolean} matches @returns {Expectation} */
function eventually(about, matches, left = Infinity) {
  return { about, matches, left, waitMs: PAUSE_MS_MAX };
}

/** @param {Entry} row @param {Entry} rollout @param {Map<string | null, number>} created */
function removesOlderPod(row, rollout, created) {
  return row.full_kind === "Pod" && isRemoval(row) && (created.get(row.uid) ?? 0) < rollout.mod_revision;
}

/** Endpoints have no owner, but the name of their Service. @param {Entry} row */
function endpointsName(row) {
  return `${row.namespace}/${row.name}`;
}

/** @param {Entry} pod */
function ordinalOf(pod) {
  return Number(pod.name.split("-").at(-1));
}

/** @param {Entry} row */
function isDependent(row) {
  return DEPENDENTS.includes(row.full_kind ?? "");
}

/** @param {Entry} row */
function isRemoval(row) {
  return row.action === "deleted" || touches(row, "metadata.deletionTimestamp");
}

/** @param {Entry} row */
function isStatus(row) {
  return touchesOnly(row, "status");
}

/** Whether it only gives a Deployment the number of its rollout. @param {Entry} row */
function isNumbering(row) {
  return row.fields.length === 1 && `${row.fields[0].path}${row.fields[0].new}`.includes(REVISION_ANNOTATION);
}

/** @param {Entry} row @param {string} path */
function fieldOf(row, path) {
  return row.fields.find((field) => field.path === path);
}

/** @param {Entry} row @param {string} prefix */
function touches(row, prefix) {
  return row.fields.some(({ path }) => path.startsWith(prefix));
}

/** @param {Entry} row @param {string} prefix */
function touchesOnly(row, prefix) {
  return row.fields.length > 0 && row.fields.every(({ path }) => path.startsWith(prefix));
}
