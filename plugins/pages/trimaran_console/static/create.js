// The form for a new key. It never overwrites an existing one.

import { change } from "./api.js";
import { toBase64, typed, untyped } from "./bytes.js";
import { h } from "./dom.js";
import { valueEditor } from "./editor.js";
import { guardedChange } from "./problem.js";

/** Fill `place` with the form. The name starts out as `prefix`; `created(key)` is called after the write. */
export function createForm(place, prefix, created) {
  const name = h("input", { name: "new-key", required: true, spellcheck: "false", autocomplete: "off", value: untyped(prefix) });
  const value = valueEditor("new-value", "Value");
  const notice = h("div", {});

  async function create() {
    const key = typed(name.value);
    const { succeeded } = await change("kv/txn", {
      compare: [{ key: toBase64(key), target: "CREATE", result: "EQUAL", create_revision: "0" }],
      success: [{ request_put: { key: toBase64(key), value: toBase64(value.read()) } }],
    });
    if (succeeded) created(key);
    else notice.replaceChildren(h("p", { class: "problem", role: "alert" }, "This key already exists. Open it to change its value."));
  }

  place.replaceChildren(h("h3", {}, "New key"), notice,
    h("form", { onsubmit: (event) => { event.preventDefault(); guardedChange(notice, "Create", name.value, create); } },
      h("label", { class: "wide" }, "Key", name), value.elements,
      h("button", { type: "submit" }, "Create")));
  name.focus();
  name.setSelectionRange(name.value.length, name.value.length);
}
