/**
 * Membership changes: shows the dry run, then the progress.
 */
import { post } from "../../shared/calls.js";
import { dialog, showError, tell, textOf } from "../../shared/components.js";
import { element, fill, remark } from "../../shared/dom.js";
import { isRefusal } from "../../shared/gateway.js";
import { linesOf } from "../../shared/streams.js";

/** @typedef {{ change: string, member?: string, name?: string, learner?: boolean, voters?: number }} ChangeRequest */

/** @type {Record<string, (member: string) => { title: string, action: string }>} */
const WORDS = {
  add: () => ({ title: "Add a member", action: "Add it" }),
  resize: () => ({ title: "Change the number of members", action: "Change it" }),
  replace: (member) => ({ title: `Replace ${member}`, action: "Replace it" }),
  remove: (member) => ({ title: `Remove ${member}`, action: "Remove it" }),
  promote: (member) => ({ title: `Promote ${member}`, action: "Promote it" }),
  lead: (member) => ({ title: `Transfer leadership to ${member}`, action: "Make it the leader" }),
};

/** @param {ChangeRequest} wanted */
export async function changeMembers(wanted) {
  const { title, action } = WORDS[wanted.change](wanted.member ?? "");
  const steps = element("div", { class: "forecast", role: "status", tabindex: "0" });
  const progress = element("p", { class: "quiet", role: "status" });
  const name = element("input", { placeholder: "generated if empty", maxlength: 63, onchange: showForecast });
  const learner = element("input", { type: "checkbox", onchange: showForecast });
  const voters = element("select", { onchange: showForecast }, [1, 3, 5, 7].map((size) => element("option", { selected: size === 3 }, size)));

  /** @returns {ChangeRequest} */
  function asked() {
    const isNew = wanted.change === "add" || wanted.change === "replace";
    return {
      ...wanted,
      ...(isNew && { name: name.value.trim() }),
      ...(wanted.change === "add" && { learner: learner.checked }),
      ...(wanted.change === "resize" && { voters: Number(voters.value) }),
    };
  }

  /** Each forecast has an element of its own, so that a late answer does not replace a newer one. */
  async function showForecast() {
    const place = element("div", {}, remark("Planning…"));
    fill(steps, place);
    try {
      const response = await post("cluster/changes", JSON.stringify({ ...asked(), dry_run: true }));
      const forecast = await response.json();
      const isNothing = !forecast.steps.length && !forecast.refusal;
      fill(
        place,
        forecast.refusal && element("p", { class: "notice bad" }, `Not possible: ${forecast.refusal}.`),
        element("h3", {}, isNothing ? "Nothing would change." : "Planned steps"),
        element("ol", { class: "steps" }, forecast.steps.map((/** @type {string} */ step) => element("li", {}, step))),
      );
    } catch (error) {
      fill(place, showError(error));
    }
  }

  async function run() {
    let refusal = "";
    try {
      const response = await post("cluster/changes", JSON.stringify(asked()));
      progress.textContent = "Started. It continues if you close this dialog.";
      for await (const line of linesOf(response)) {
        refusal ||= line.error ?? "";
        progress.textContent = line.doing ? `Now: ${line.doing}. It continues if you close this dialog.` : "";
      }
    } catch (error) {
      refusal ||= isRefusal(error)
        ? textOf(error)
        : `The change may have started: there was no confirmation (${textOf(error)}). Check the members before you try again.`;
    }
    if (refusal) {
      progress.textContent = "";
      throw new Error(refusal);
    }
  }

  showForecast();
  const content = [
    wanted.change === "resize" && element("label", {}, "Voting members", voters),
    (wanted.change === "add" || wanted.change === "replace") && element("label", {}, "Name of the new member", name),
    wanted.change === "add" && element("label", { class: "check" }, learner, "Keep it as a learner (non-voting)"),
    steps,
    progress,
  ];
  if (await dialog(title, content, { action, run, isDangerous: wanted.change === "remove" })) {
    tell(`${title}: done.`);
  }
}
