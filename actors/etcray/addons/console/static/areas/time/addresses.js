/**
 * The addresses that lead from the list of changes to a key's page, and back.
 *
 * A key's page has a range of its own, so its parameter `list` keeps all parameters of the list that one came from.
 */
import { addressOf } from "../../shared/dom.js";

const OF_KEY_PAGE = ["key", "old", "new", "secrets", "tree"];

/** The parameters of the list that is shown, or that led to this key's page. @param {URLSearchParams} address */
export function listOf(address) {
  const list = new URLSearchParams(address.get("list") ?? address);
  OF_KEY_PAGE.forEach((name) => list.delete(name));
  return list;
}

/** The page of a key, opened on one change. @param {URLSearchParams} address @param {string} key @param {number} revision */
export function addressOfChange(address, key, revision) {
  return addressOf("time", { key, new: revision, at: revision, list: String(listOf(address)) });
}
