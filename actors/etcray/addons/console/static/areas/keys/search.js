/**
 * Searches keys and values. The search runs on the history, so it does not load the members.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { sql } from "../../shared/calls.js";
import { showError } from "../../shared/components.js";
import { addressOf, busy, element, fill, plainList } from "../../shared/dom.js";
import { count } from "../../shared/format.js";
import { SECRET_KEY } from "../../shared/masking.js";

const FOUND_MAX = 200;
const AROUND = 40;
/** Matches a Kubernetes Secret, as protobuf or JSON. No part of its value is shown. */
const SECRET = String.raw`(?s)^k8s.{5}v1..Secret|"kind":\s*"Secret"`;
/** Keys under this prefix are found only by a text that names it. */
const OWN = "/etcray";

const QUERY = `
  SELECT key, strpos(lower(key_text), lower($text)) > 0 AS is_name,
    CASE WHEN strpos(lower(value_text), lower($text)) > 0 AND NOT regexp_matches(value_text, '${SECRET}')
      AND NOT regexp_matches(coalesce(key_text, key::VARCHAR), '${SECRET_KEY}') THEN
      substr(value_text, greatest(1, strpos(lower(value_text), lower($text)) - ${AROUND}), length($text) + ${2 * AROUND})
    END AS part,
    coalesce(starts_with(key_text, '${OWN}/'), false) AND NOT contains(lower($text), '${OWN}') AS is_hidden
  FROM kv WHERE contains(lower(key_text), lower($text)) OR contains(lower(value_text), lower($text))
  ORDER BY is_hidden, is_name DESC, key LIMIT ${FOUND_MAX + 1}`;

/**
 * Show the matches, or nothing for an empty search.
 * @param {HTMLElement} place
 * @param {string} text
 * @param {AbortSignal} signal
 */
export async function showFound(place, text, signal) {
  place.hidden = !text;
  if (!text) {
    return;
  }
  fill(place, busy("Searching…"));
  try {
    const { rows: found } = await sql(QUERY, { text }, { signal, showsSecrets: true });
    const rows = found.filter(([, , , isHidden]) => !isHidden);
    const hidden = rows.length < found.length && `. Not shown: matches in etcray's own keys. To find those, begin the search with ${OWN}/`;
    const links = rows.slice(0, FOUND_MAX).map(([key, , part]) =>
      element(
        "li",
        {},
        element("a", { href: addressOf("keys", { search: text, key: toParameter(key) }) }, marked(nameOf(key), text)),
        part !== null && element("div", { class: "quiet mono" }, marked(part, text)),
      ),
    );
    const number = rows.length > FOUND_MAX ? `the first ${FOUND_MAX}` : count(rows.length);
    fill(place, element("p", { class: "quiet", role: "status" }, `Found: ${number}`, hidden), plainList(links));
  } catch (error) {
    if (!signal.aborted) {
      fill(place, showError(error));
    }
  }
}

/** @param {string} whole @param {string} text */
function marked(whole, text) {
  const place = whole.toLowerCase().indexOf(text.toLowerCase());
  if (place < 0) {
    return [whole];
  }
  const end = place + text.length;
  return [whole.slice(0, place), element("mark", {}, whole.slice(place, end)), whole.slice(end)];
}
