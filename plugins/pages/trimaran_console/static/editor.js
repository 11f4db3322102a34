// The editor of a key. It writes only if the key still is as it was when the draft began, so no unseen value is overwritten.

import { change } from "./api.js";
import { equal, fromBase64, keyText, shown, toBase64 } from "./bytes.js";
import { diff } from "./diff.js";
import { button, count, h } from "./dom.js";
import { guardDraft } from "./drafts.js";
import { valueField } from "./fields.js";
import { guardedChange } from "./problem.js";

/** Returns {element, show}. `show(kv)` gives it the key as it is now, and keeps a draft. `changed()` follows each write. */
export function keyEditor(key, signal, changed) {
  const field = valueField("value", "New value");
  const notice = h("div", { class: "result" });
  const deleting = button("Delete", remove, { class: "danger" });
  const name = toBase64(key);
  /** What the draft is based on; undefined for a missing key. */
  let base;
  const hasDraft = () => !equal(field.read(), fromBase64(base?.value));
  guardDraft(hasDraft, signal);
  // A conflict's difference is that of the text at the time.
  field.input.addEventListener("input", () => notice.replaceChildren());

  function show(kv) {
    deleting.hidden = !kv;
    if (hasDraft()) return;
    base = kv;
    field.show(fromBase64(kv?.value));
  }

  /** `value` is null to delete the key. */
  function commit(value, seen) {
    const earlier = base;
    guardedChange(notice, value ? "Put" : "Delete", shown(key, { line: true }), async () => {
      const put = value && { key: name, value: toBase64(value), lease: seen?.lease ?? "0" };
      const { succeeded, responses, header } = await change("kv/txn", {
        compare: [{ key: name, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
        success: [put ? { request_put: put } : { request_delete_range: { key: name } }],
        failure: [{ request_range: { key: name } }],
      });
      if (!succeeded) {
        notice.replaceChildren(conflict(value, responses[0].response_range.kvs?.[0]));
        return;
      }
      base = put ? { ...put, mod_revision: header.revision } : undefined;
      if (!put) field.show(new Uint8Array());
      else if (seen !== earlier) field.show(value); // after a conflict, a refresh may have replaced the text
      notice.replaceChildren(h("span", { class: "good", role: "status" }, `${put ? "Written" : "Deleted"} at revision ${count(header.revision)}.`));
      changed();
    });
  }

  function conflict(value, newer) {
    const theirs = fromBase64(newer?.value);
    const again = () => commit(value, newer);
    return h("div", { class: "problem", role: "alert" },
      h("p", {}, "The key has changed since it was read, so nothing was written. ", newer ? "Its value is now:" : "It has been deleted."),
      newer && h("div", { class: "value", tabindex: "0", "aria-label": "Newer value" }, shown(theirs)),
      newer && value && [h("p", {}, "Your draft would change it like this:"), diff(theirs, value)],
      (value || newer) && h("p", {}, button(value ? "Write my draft anyway" : "Remove it anyway", again, { class: "danger" })));
  }

  function submit(event) {
    event.preventDefault();
    commit(field.read(), base);
  }

  function remove() {
    if (confirm(`Delete the key ${keyText(key)}?`)) commit(null, base);
  }

  const element = h("details", {}, h("summary", {}, "Change"),
    h("form", { onsubmit: submit }, field.elements, h("button", { type: "submit" }, "Put"), deleting, notice));
  return { element, show };
}
