// The login form. It keeps the password only until it is sent.

import { logIn } from "./api.js";
import { h } from "./dom.js";
import { problem } from "./problem.js";

/** `done(user)` is called after a login. `error` is the reason why a new login is necessary. */
export function loginForm(done, error) {
  const user = h("input", { name: "user", autocomplete: "username", required: true });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const submit = h("button", { type: "submit" }, "Log in");
  const notice = h("div", {}, error ? problem(error) : null);

  async function send(event) {
    event.preventDefault();
    submit.disabled = true;
    notice.replaceChildren();
    try {
      await logIn(user.value, password.value);
      await done(user.value);
    } catch (failure) {
      notice.replaceChildren(problem(failure, "Login"));
      password.value = "";
      password.focus();
    } finally {
      submit.disabled = false;
    }
  }

  const form = h("form", { class: "login", onsubmit: send, "aria-label": "Login" },
    h("h2", {}, "Log in"),
    h("p", { class: "quiet" }, "Auth is on. The user's roles determine what you can see and do."),
    h("label", {}, "User", user), h("label", {}, "Password", password),
    open() ? h("p", { class: "warn" }, "This connection is not encrypted: anyone on the network path can read the password.")
      : null,
    submit, notice);
  queueMicrotask(() => user.focus());
  return form;
}

function open() {
  return location.protocol === "http:" && !["localhost", "127.0.0.1", "[::1]"].includes(location.hostname);
}
