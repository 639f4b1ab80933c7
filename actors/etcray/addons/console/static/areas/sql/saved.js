/**
 * Saved queries. They are keys under a prefix, shared by all users who may read them.
 */
import { endOfPrefix, fromText, toText } from "../../shared/bytes.js";
import { call } from "../../shared/calls.js";
import { dialog, tell } from "../../shared/components.js";
import { element, fill, remark } from "../../shared/dom.js";
import { ChangedError, remove as removeKey, write } from "../../shared/store.js";

export const PREFIX = "/etcray/console/queries/";
export const RANGE = { key: fromText(PREFIX), range_end: endOfPrefix(fromText(PREFIX)) };

/** @typedef {{ name: string, query: string, revision: number }} Saved */

/** @param {AbortSignal} signal @returns {Promise<{ saved: Saved[], revision: number }>} */
export async function readSaved(signal) {
  const { header, kvs = [] } = await call("kv/range", RANGE, signal);
  const saved = kvs.map((/** @type {any} */ kv) => ({
    name: (toText(kv.key) ?? "").slice(PREFIX.length),
    query: toText(kv.value) ?? "",
    revision: Number(kv.mod_revision),
  }));
  return { saved, revision: Number(header.revision) };
}

/**
 * Ask for a name, and save the query under it. A query that another user saved there meanwhile is not overwritten.
 * @param {string} query
 * @param {Saved | undefined} before The query that was opened. Saving under its name replaces it.
 * @returns {Promise<Saved | undefined>} The query as it is now stored, or `before` if nothing was saved.
 */
export async function save(query, before) {
  const name = element("input", { required: true, pattern: ".*\\S.*", maxlength: 200, value: before?.name, autofocus: true });
  const about = remark("It is stored as a key under ", element("code", {}, PREFIX), ", visible to all who can read that prefix.");
  let saved = before;
  let replaced = before;
  const run = async () => {
    const wanted = name.value.trim();
    const known = wanted === replaced?.name ? replaced.revision : 0;
    try {
      saved = { name: wanted, query, revision: await write(fromText(PREFIX + wanted), fromText(query), known) };
    } catch (error) {
      if (!(error instanceof ChangedError)) {
        throw error;
      }
      replaced = { name: wanted, query: toText(error.pair?.value) ?? "", revision: error.pair?.mod_revision ?? 0 };
      fill(other, error.pair && element("pre", {}, replaced.query));
      if (!error.pair) {
        throw new Error(`${wanted} was removed meanwhile. Save again to create it.`);
      }
      const conflict = known ? `${wanted} was changed meanwhile` : `There is another query named ${wanted}`;
      throw new Error(`${conflict}. Save again to overwrite the query above, or choose another name.`);
    }
    tell(`Saved as ${wanted}.`);
  };
  const other = element("div");
  await dialog("Save this query", [element("label", {}, "Name", name), about, other], { action: "Save", run });
  return saved;
}

/** @param {Saved} saved */
export async function remove({ name, query, revision }) {
  const run = () =>
    removeKey(fromText(PREFIX + name), revision).catch((error) => {
      throw error instanceof ChangedError ? new Error(`${name} was changed meanwhile. Close this dialog and check it again.`) : error;
    });
  if (await dialog(`Remove ${name}?`, [element("pre", {}, query)], { action: "Remove", run, isDangerous: true })) {
    tell(`Removed ${name}.`);
  }
}
