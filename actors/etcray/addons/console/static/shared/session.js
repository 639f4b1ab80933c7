/**
 * Logging in, when authentication is enabled. The token lasts as long as the browser's tab.
 */
import { dialog } from "./components.js";
import { byId, element, fill } from "./dom.js";
import { CallError, errorOf, root } from "./gateway.js";

const TOKEN = "etcray.token";
const USER = "etcray.user";

/** The token for the header `authorization`, or null. */
export function token() {
  return sessionStorage.getItem(TOKEN);
}

/** The name of the logged-in user, or null. */
export function userName() {
  return token() === null ? null : sessionStorage.getItem(USER);
}

/** @type {Promise<void> | null} */
let asking = null;

/**
 * Ask for name and password, once for all calls that need it.
 * @param {string | null} refused The token that was rejected. If a newer one exists, it is tried first.
 * @param {AbortSignal} [signal]
 */
export async function logIn(refused, signal) {
  if (token() === refused) {
    asking ??= ask().finally(() => {
      asking = null;
    });
    await asking;
  }
  signal?.throwIfAborted();
}

async function ask() {
  sessionStorage.removeItem(TOKEN);
  const name = element("input", { name: "user", required: true, autocomplete: "username", autofocus: true });
  const password = element("input", { type: "password", name: "password", autocomplete: "current-password" });
  name.value = sessionStorage.getItem(USER) ?? "";
  const isDone = await dialog(
    "Log in",
    [element("label", {}, "User", name), element("label", {}, "Password", password)],
    { action: "Log in", run: () => authenticate(name.value, password.value) },
  );
  if (!isDone) {
    throw new CallError("this cluster requires authentication", 401);
  }
  showSession();
}

/** @param {string} name @param {string} password */
async function authenticate(name, password) {
  const body = JSON.stringify({ name, password });
  const response = await fetch(new URL("v3/auth/authenticate", root), { method: "POST", body });
  if (!response.ok) {
    throw await errorOf(response);
  }
  sessionStorage.setItem(TOKEN, (await response.json()).token);
  sessionStorage.setItem(USER, name);
}

/** Show the logged-in user in the header. */
export function showSession() {
  const place = byId("session");
  if (token() === null) {
    fill(place);
    return;
  }
  const run = () => {
    sessionStorage.removeItem(TOKEN);
    addEventListener("pagehide", () => sessionStorage.clear()); // after the areas have stored their drafts
    location.reload();
  };
  const text = "This tab forgets your token and your unsaved query. The token itself stays valid until it expires, or until your password is changed.";
  const leave = () => dialog("Log out?", [element("p", {}, text)], { action: "Log out", run });
  fill(place, sessionStorage.getItem(USER), element("button", { onclick: leave }, "Log out"));
}
