// Fields: the one way in which values, names, prefixes and searches are typed.
//
// Text stands for its UTF-8, unless the field's box "Escapes" is checked. Switching that box never changes the bytes.

import { asText, equal, typed, untyped } from "./bytes.js";
import { h } from "./dom.js";

const HINT = "\\n, \\r, \\t, \\\\ and \\xHH stand for bytes";
/** A field would hide or drop these. A text area also turns each carriage return into a line feed. */
const UNFIT_FOR_LINE = /[\u0000-\u001f\u007f]/;
const UNFIT_FOR_AREA = /[\u0000-\u0008\u000b-\u001f\u007f]/;
const ROWS_MIN = 4;
const ROWS_MAX = 20;

const encoder = new TextEncoder();

class Field {
  /** Whether a line feed in the plain text stands for CRLF. */
  #isCrlf = false;
  /** What the user has chosen. The box is also checked while the bytes need it. */
  #wantsEscapes = false;
  #note = h("span", { class: "quiet", role: "status" });

  constructor(input, boxName, bytes) {
    this.input = input;
    this.escapes = h("input", { type: "checkbox", name: boxName, onchange: () => this.#switch() });
    this.choice = h("span", { class: "choice" }, h("label", { class: "quiet", title: HINT }, this.escapes, "Escapes"), this.#note);
    this.show(bytes);
  }

  read() {
    return this.#read(this.escapes.checked);
  }

  /** Replace the text, unless it stands for these bytes already. */
  show(bytes) {
    if (!equal(bytes, this.read())) this.#write(bytes);
  }

  #read(hasEscapes) {
    const text = this.input.value;
    if (hasEscapes) return typed(text);
    return encoder.encode(this.#isCrlf ? text.replaceAll("\n", "\r\n") : text);
  }

  #switch() {
    this.#wantsEscapes = this.escapes.checked;
    this.#write(this.#read(!this.#wantsEscapes));
    if (this.escapes.checked !== this.#wantsEscapes) this.#note.textContent = "These bytes cannot be typed without escapes.";
  }

  #write(bytes) {
    const isArea = this.input instanceof HTMLTextAreaElement;
    let text = asText(bytes);
    if (isArea && text?.includes("\n")) this.#isCrlf = !/(^|[^\r])\n/.test(text);
    if (this.#isCrlf) text = text?.replaceAll("\r\n", "\n") ?? null;
    const isPlain = !this.#wantsEscapes && text !== null && !(isArea ? UNFIT_FOR_AREA : UNFIT_FOR_LINE).test(text);
    this.escapes.checked = !isPlain;
    this.input.value = isPlain ? text : untyped(bytes, { keepsLines: isArea });
    this.#note.textContent = isPlain ? (this.#isCrlf ? "(the lines end with CRLF)" : "") : `${HINT}.`;
    if (isArea) this.#fit();
  }

  #fit() {
    const { value } = this.input;
    const lines = Math.max(value.split("\n", ROWS_MAX).length, Math.ceil(value.length / 80));
    this.input.rows = Math.min(Math.max(lines, ROWS_MIN), ROWS_MAX);
  }
}

/** A field with one line. Put its `elements` into a form. */
export function lineField(name, label, bytes, attributes = {}) {
  const input = h("input", { name, spellcheck: "false", autocomplete: "off", ...attributes });
  const field = new Field(input, `${name}-escapes`, bytes);
  return Object.assign(field, { elements: [h("label", { class: "wide" }, label, input), field.choice] });
}

/** The same for a value. */
export function valueField(name, label, bytes = new Uint8Array()) {
  const area = h("textarea", { name, spellcheck: "false", "aria-label": label, placeholder: label });
  const field = new Field(area, "escapes", bytes);
  return Object.assign(field, { elements: [area, field.choice] });
}
