/**
 * Saved queries. They are keys under a prefix, shared by all users who may read them.
 */
import { endOfPrefix, fromText, toText } from "../../shared/bytes.js";
import { call } from "../../shared/calls.js";
import { dialog, tell } from "../../shared/components.js";
import { element } from "../../shared/dom.js";

export const PREFIX = "/etcray/console/queries/";
export const RANGE = { key: fromText(PREFIX), range_end: endOfPrefix(fromText(PREFIX)) };

/** @typedef {{ name: string, query: string, revision: string }} Saved */

/** @param {AbortSignal} signal @returns {Promise<{ saved: Saved[], revision: number }>} */
export async function readSaved(signal) {
  const { header, kvs = [] } = await call("kv/range", RANGE, signal);
  const saved = kvs.map((/** @type {any} */ kv) => ({
    name: (toText(kv.key) ?? "").slice(PREFIX.length),
    query: toText(kv.value) ?? "",
    revision: kv.mod_revision,
  }));
  return { saved, revision: Number(header.revision) };
}

/**
 * Ask for a name, and save the query under it. A query that another user saved there meanwhile is not overwritten.
 * @param {string} query
 * @param {Saved | undefined} before The query that was opened. Saving under its name replaces it.
 */
export async function save(query, before) {
  const name = element("input", { required: true, maxlength: 200, value: before?.name, autofocus: true });
  const about = element("p", { class: "quiet" }, "It is stored as a key under ", element("code", {}, PREFIX), ", visible to all who can read that prefix.");
  const run = async () => {
    const key = fromText(PREFIX + name.value.trim());
    const revision = name.value.trim() === before?.name ? before.revision : "0";
    const { succeeded } = await call("kv/txn", {
      compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }],
      success: [{ request_put: { key, value: fromText(query) } }],
    });
    if (!succeeded) {
      throw new Error(`There is another query named ${name.value.trim()}. Choose another name, or remove that one first.`);
    }
  };
  if (await dialog("Save this query", [element("label", {}, "Name", name), about], { action: "Save", run })) {
    tell(`Saved as ${name.value.trim()}.`);
  }
}

/** @param {Saved} saved */
export async function remove({ name, query }) {
  const run = () => call("kv/deleterange", { key: fromText(PREFIX + name) });
  await dialog(`Remove ${name}?`, [element("pre", {}, query)], { action: "Remove", run, isDangerous: true });
}
