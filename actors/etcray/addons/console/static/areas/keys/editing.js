/**
 * Editing keys. A change is previewed against the stored value, and written only if the key's revision is unchanged.
 */
import { fromBytes, fromText, nameOf, toBytes, toParameter, toText } from "../../shared/bytes.js";
import { dialog, showError, tell, textOf } from "../../shared/components.js";
import { showDifference } from "../../shared/comparison.js";
import { caution, element, fill, go } from "../../shared/dom.js";
import { time } from "../../shared/format.js";
import { UnknownOutcomeError } from "../../shared/gateway.js";
import { ChangedError, deadlineOf, dropLease, grantLease, isInDoubt, remove, write } from "../../shared/store.js";
import { textsOf, viewsOf } from "../../shared/views.js";

/**
 * Text is edited as text, everything else as hexadecimal digits.
 * @param {Base64} value
 */
function editorOf(value) {
  const text = toText(value);
  const area = element("textarea", { rows: 16, spellcheck: "false", autofocus: true });
  area.value = text ?? "";
  // A text area turns all line endings into \n. If the value uses another ending throughout, restore it.
  const end = text?.match(/\r\n?/)?.[0] ?? "\n";
  const read = () => area.value.replaceAll("\n", end);
  if (read() === text) {
    return { label: "Value", area, read: () => fromText(read()) };
  }
  area.value = digitsOf(value);
  return { label: "Value, in hexadecimal digits", area, read: () => fromDigits(area.value) };
}

/** @param {Base64} value */
function digitsOf(value) {
  return Array.from(toBytes(value), (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/** @param {string} text @returns {Base64} */
function fromDigits(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) {
    throw new Error("a byte has two digits from 0 to f");
  }
  return fromBytes(Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16)));
}

/** @param {Base64} value */
function shownAs(value) {
  return toText(value) ?? digitsOf(value).replace(/(.{48})/g, "$1\n");
}

/** Why a text is not JSON; empty if it is. @param {string | null} text */
function jsonError(text) {
  if (text === null) {
    return "it is not UTF-8";
  }
  try {
    JSON.parse(text.replace(/^\uFEFF/, ""));
    return "";
  } catch (error) {
    return textOf(error);
  }
}

/**
 * A warning if the new value is not JSON although it is meant to be: the old one is JSON, or there is no old one and
 * the new one begins like JSON or is one of Python's constants. Else false.
 * @param {Base64} before
 * @param {Base64} after
 */
function jsonWarning(before, after) {
  const [old, text] = [toText(before), toText(after)];
  const isMeant = old ? !jsonError(old) : /^\s*(\{|\[\s*["{[]|(True|False|None)\s*$)/.test(text ?? "");
  const error = isMeant && jsonError(text);
  return error ? element("p", { class: "notice warn", role: "alert" }, `The new value is not valid JSON: ${error}`) : false;
}

/** The editor comes back with its text until that is saved or discarded. @param {Pair} pair */
export async function editValue(pair) {
  const editor = editorOf(pair.value);
  const initial = editor.area.value;
  const hasEdit = () => editor.area.value !== initial;
  const title = `Edit ${nameOf(pair.key)}`;
  const field = element("label", {}, editor.label, editor.area);
  let known = pair;
  while (await dialog(title, [field, known !== pair && showCurrent(known)], { action: "Compare", run: editor.read, isWide: true, hasEdit })) {
    if (known.mod_revision && editor.read() === known.value && !isInDoubt(pair.key)) {
      tell("Nothing was changed, so nothing is written.");
      return;
    }
    const outcome = await confirmWrite(known, editor.read(), `Save ${nameOf(pair.key)}`, { hasEditor: true });
    if (outcome.revision) {
      return;
    }
    known = outcome.known;
  }
}

/** The result of a concurrent write, to merge from. @param {Pair} pair */
function showCurrent({ value, mod_revision }) {
  if (!mod_revision) {
    return caution("The key was deleted or has expired meanwhile. Saving creates it again, without a lease or TTL.");
  }
  const area = element("textarea", { rows: 6, readonly: true }, shownAs(value));
  return element("label", {}, `Current value, written meanwhile in revision ${mod_revision}`, area);
}

/**
 * Show what would change, and write a past version again if the user confirms.
 * @param {Pair} pair The pair as it was read.
 * @param {{ value: Base64, lease: string }} past
 * @param {string} title
 * @param {boolean} showsSecrets
 * @returns {Promise<number>} The revision of the write; 0 if the user cancelled.
 */
export async function restoreValue(pair, past, title, showsSecrets) {
  return (await confirmWrite(pair, past.value, title, { pastLease: past.lease, isMasked: !showsSecrets })).revision;
}

/** @param {string} lease */
const isOrdinary = (lease) => lease !== "0" && deadlineOf(lease) === null;

/**
 * The lease field of a write; undefined if the key keeps what it has. A deadline belongs to its version. An ordinary
 * lease belongs to a running program, so a restore neither removes nor adds one.
 * @param {Pair} known
 * @param {string} [pastLease] That of the version that is restored.
 */
function leaseToWrite(known, pastLease) {
  if (pastLease === undefined || isOrdinary(known.lease)) {
    return undefined;
  }
  return isOrdinary(pastLease) ? "0" : pastLease;
}

/** @param {string} lease */
function expiryOf(lease) {
  const deadline = deadlineOf(lease);
  if (deadline !== null) {
    return ["at ", time(new Date(deadline))];
  }
  return [lease === "0" ? "never" : `with the lease ${BigInt(lease).toString(16)}`];
}

/** When the key will expire, and how that differs from now and from the restored version. @param {Pair} known @param {string} [pastLease] */
function showExpiry(known, pastLease) {
  const next = leaseToWrite(known, pastLease) ?? known.lease;
  const isChanged = known.mod_revision > 0 && next !== known.lease;
  const isUnlikePast = pastLease !== undefined && pastLease !== next;
  if (next === "0" && !isChanged && !isUnlikePast) {
    return false;
  }
  return element(
    "p",
    { class: next === known.lease && !isUnlikePast ? "notice expiry" : "notice warn expiry" },
    isChanged && ["Expiry now: ", ...expiryOf(known.lease), ". "],
    ["Expiry after saving: ", ...expiryOf(next), "."],
    isUnlikePast && [" Expiry of that version: ", ...expiryOf(pastLease), "."],
  );
}

/**
 * After a concurrent write, this compares with that value, and returns it as `known`. `revision` is 0 unless it saved.
 * @param {Pair} pair
 * @param {Base64} value
 * @param {string} title
 * @param {{ pastLease?: string, hasEditor?: boolean, isMasked?: boolean }} options
 */
async function confirmWrite(pair, value, title, { pastLease, hasEditor, isMasked }) {
  let known = pair;
  let revision = 0;
  const notices = element("div", { class: "notices" });
  const comparison = element("div", { class: "comparison" });
  const compare = async () => {
    const now = known.mod_revision ? `now, revision ${known.mod_revision}` : "now: no such key";
    fill(notices, jsonWarning(known.value, value) || jsonWarning(pair.value, value), showExpiry(known, pastLease));
    const sides = isMasked ? await Promise.all([known.value, value].map((one) => viewsOf(one, undefined, undefined, known.key))) : [];
    const [before, after] = sides.some(([first]) => first.secret) ? textsOf(sides, false) : [known.value, value].map(shownAs);
    fill(comparison, await showDifference(before, after, [now, "new"]).catch(showError));
  };
  await compare();
  const run = async () => {
    try {
      revision = await write(known.key, value, known.mod_revision, leaseToWrite(known, pastLease));
    } catch (error) {
      if (error instanceof ChangedError) {
        known = error.pair ?? { ...known, value: "", mod_revision: 0, lease: "0" };
        await compare();
        if (!error.pair) {
          throw new Error(`The key was deleted or has expired meanwhile. Save again to create it${pastLease ? "" : ", without a lease or TTL"}.`);
        }
        const choice = `Save again to overwrite it${hasEditor ? ", or go back to merge" : ""}.`;
        const cause = error.mayBeOwn ? "The key has the value of your earlier save, which was not confirmed" : "The key was modified concurrently";
        throw new Error(`${cause}. This compares yours with its current value. ${choice}`);
      }
      throw error;
    }
  };
  const isDangerous = Boolean(jsonWarning(pair.value, value));
  const action = isDangerous ? "Save anyway" : "Save";
  if (await dialog(title, [notices, comparison], { action, run, isWide: true, isDangerous, hasEditor })) {
    tell("Saved.");
  }
  return { revision, known };
}

/** The key is the text that is typed, whatever it looks like. @param {string} prefix */
export async function createKey(prefix) {
  const key = element("input", { required: true, autofocus: true, spellcheck: "false", class: "mono" });
  key.value = prefix;
  const value = element("textarea", { rows: 8, spellcheck: "false" });
  const seconds = element("input", { type: "number", min: 1, placeholder: "no expiry" });
  /** The lease of an attempt with an unknown outcome. A repetition recognizes its own key by it. */
  let unconfirmed = { ttl: 0, lease: "0" };
  const run = async () => {
    const [name, content, ttl] = [fromText(key.value), fromText(value.value), Number(seconds.value)];
    const warning = jsonWarning("", content);
    if (warning && !(await dialog("Create this key?", [warning], { action: "Create anyway", run() {}, isDangerous: true, hasEditor: true }))) {
      throw new Error("Nothing was written.");
    }
    const isNewLease = ttl > 0 && ttl !== unconfirmed.ttl;
    const lease = isNewLease ? await grantLease(ttl) : ttl ? unconfirmed.lease : "0";
    try {
      await write(name, content, 0, lease);
    } catch (error) {
      // After an unknown outcome the key may have the lease, and would be deleted with it.
      const isUnknown = error instanceof UnknownOutcomeError;
      unconfirmed = isUnknown ? { ttl, lease } : { ttl: 0, lease: "0" };
      if (isNewLease && !isUnknown) {
        await dropLease(lease);
      }
      if (error instanceof ChangedError) {
        throw new Error(`This key already exists${error.mayBeOwn ? ", perhaps by your earlier attempt" : ""}: select it to edit it.`);
      }
      throw error;
    }
    tell("Created.");
    if (location.hash.startsWith("#/keys")) {
      go({ key: toParameter(name), prefix: null, leases: null });
    }
  };
  const fields = [
    element("label", {}, "Key", key),
    element("label", {}, "Value", value),
    element("label", {}, "TTL in seconds (creates a lease)", seconds),
  ];
  await dialog("New key", fields, { action: "Create", run, hasEdit: () => value.value !== "" });
}

/** @param {Pair} pair */
export async function deleteKey(pair) {
  const run = async () => {
    try {
      await remove(pair.key, pair.mod_revision);
    } catch (error) {
      throw error instanceof ChangedError
        ? new Error("The key was modified concurrently. Close this dialog and check it again.")
        : error;
    }
  };
  const text = "Its versions stay in the history, from where it can be restored.";
  if (await dialog(`Delete ${nameOf(pair.key)}?`, [element("p", {}, text)], { action: "Delete", run, isDangerous: true })) {
    tell("Deleted.");
  }
}
