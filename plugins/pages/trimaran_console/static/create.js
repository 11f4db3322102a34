// The form for a new key. It never overwrites an existing one.

import { change } from "./api.js";
import { equal, keyText, toBase64 } from "./bytes.js";
import { h } from "./dom.js";
import { guardDraft } from "./drafts.js";
import { lineField, valueField } from "./fields.js";
import { guardedChange } from "./problem.js";

/** Fill `place` with the form, until `signal`. The name starts out as `prefix`; `created(key, revision)` follows the write. */
export function createForm(place, prefix, signal, created) {
  const name = lineField("new-key", "Key", prefix, { required: true });
  const value = valueField("new-value", "Value");
  const notice = h("div", { class: "result" });
  guardDraft(() => value.read().length > 0 || !equal(name.read(), prefix), signal);

  function create(event) {
    event.preventDefault();
    const key = name.read();
    guardedChange(notice, "Create", keyText(key), async () => {
      const { succeeded, header } = await change("kv/txn", {
        compare: [{ key: toBase64(key), target: "CREATE", result: "EQUAL", create_revision: "0" }],
        success: [{ request_put: { key: toBase64(key), value: toBase64(value.read()) } }],
      });
      if (!succeeded) notice.replaceChildren(h("p", { class: "problem", role: "alert" }, "This key already exists. Open it to change its value."));
      else if (!signal.aborted) created(key, header.revision);
    });
  }

  place.replaceChildren(h("h3", {}, "New key"),
    h("form", { onsubmit: create }, name.elements, value.elements, h("button", { type: "submit" }, "Create"), notice));
  name.input.focus();
  name.input.setSelectionRange(name.input.value.length, name.input.value.length);
}
