/**
 * The SQL schema: tables, table functions and their columns.
 */
import { sql } from "../../shared/calls.js";

/** @typedef {{ name: string, call: string, description: string, columns: Column[] }} Table `call`: how it is written in a query. */
/** @typedef {{ name: string, type: string }} Column */

/** @type {Promise<Table[]> | null} */
let known = null;

/** Fetched once per page load. @returns {Promise<Table[]>} */
export function tables() {
  known ??= ask().catch((error) => {
    known = null;
    throw error;
  });
  return known;
}

async function ask() {
  const listed = await sql("SHOW TABLES", [], { stale: true });
  const found = listed.rows.map(([call, , description]) => ({
    name: call.replace(/\(.*/, ""),
    call,
    description,
    columns: /** @type {Column[]} */ ([]),
  }));
  const questions = found.map(({ name, call }) => {
    const source = call.replace(/[\w]+(?=[,)])/g, "NULL");
    return `SELECT '${name}', column_name, column_type FROM (DESCRIBE FROM ${source})`;
  });
  // The user may lack permission for some tables, so query each one separately.
  const rows = await describe(questions).catch(async () => {
    const answers = await Promise.allSettled(questions.map((question) => describe([question])));
    return answers.flatMap((answer) => (answer.status === "fulfilled" ? answer.value : []));
  });
  for (const [table, name, type] of rows) {
    found.find((one) => one.name === table)?.columns.push({ name, type });
  }
  return found;
}

/** @param {string[]} questions */
async function describe(questions) {
  const { rows } = await sql(questions.join(" UNION ALL "), [], { stale: true });
  return rows;
}
