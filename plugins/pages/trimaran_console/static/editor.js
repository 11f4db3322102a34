// The editor of a value. Text is stored as it is typed; escapes apply only while their box is checked.

import { asText, typed, untyped } from "./bytes.js";
import { h } from "./dom.js";

/** A text area would hide these, or turn a carriage return into a line feed. */
const CONTROLS = /[\u0000-\u0008\u000b-\u001f\u007f]/;

/** Returns {elements, read}, where `read()` gives the bytes. */
export function valueEditor(name, label, bytes = new Uint8Array()) {
  const text = asText(bytes);
  // Without the box, the escapes that such a value is shown with would be stored as text.
  const needsEscapes = text === null || CONTROLS.test(text);
  const escapes = h("input", { type: "checkbox", name: "escapes", checked: needsEscapes, disabled: needsEscapes });
  const area = h("textarea", { name, spellcheck: "false", "aria-label": label, placeholder: label });
  area.value = escapes.checked ? untyped(bytes) : text;
  return {
    elements: [area, h("label", { class: "quiet" }, escapes, "\\n, \\r, \\t, \\\\ and \\xHH stand for bytes")],
    read: () => (escapes.checked ? typed(area.value) : new TextEncoder().encode(area.value)),
  };
}
