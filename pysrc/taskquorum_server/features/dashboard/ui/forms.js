// @ts-check
// Builds form controls from a JSON schema. Controls return JSON text, so long numbers reach the server as they were typed.

import { h } from "./dom.js";
import { button } from "./parts.js";

/**
 * The keywords that questions can use.
 * @typedef {{type?: string | string[], enum?: unknown[], properties?: Record<string, Schema>, required?: string[], items?: Schema,
 *   title?: unknown, description?: unknown, default?: unknown, minimum?: number, maximum?: number, minLength?: number,
 *   maxLength?: number, minItems?: number, maxItems?: number}} Schema
 */
/**
 * `read` returns the value as JSON text, or undefined if the control is empty. It throws an InputError for invalid text.
 * `child` returns the control of an object's field or a list's item.
 * @typedef {{node: HTMLElement, read: () => string | undefined, child?: (name: string) => Control | undefined}} Control
 */
/** @typedef {{schema: Schema, label: string, isRequired: boolean, value: unknown, depth: number}} Slot */

const DEPTH_MAX = 6;
const RADIOS_MAX = 5;
const FIRST_ITEMS_MAX = 20;
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;
let ids = 0;

export class InputError extends Error {
  /**
   * @param {string} message
   * @param {HTMLElement} node The node of the control whose text is invalid.
   */
  constructor(message, node) {
    super(message);
    this.node = node;
  }
}

/**
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/** @type {(schema: unknown) => Schema} */
const schemaOf = (schema) => (isObject(schema) ? schema : {});

/**
 * Returns the control for a whole value.
 * @param {unknown} schema
 * @param {string} label
 */
export const schemaControl = (schema, label) =>
  control({ schema: schemaOf(schema), label, isRequired: true, value: undefined, depth: 0 });

/**
 * Returns a field for any JSON value, which starts with the text `json`.
 * @param {string} label
 * @param {string} json
 */
export function jsonControl(label, json) {
  const made = jsonField({ schema: {}, label, isRequired: true, value: undefined, depth: 0 });
  /** @type {HTMLTextAreaElement} */ (made.node.querySelector("textarea")).value = json;
  return made;
}

/**
 * Returns the control that a JSON pointer names, or the nearest control that contains it.
 * @param {Control} root
 * @param {string} pointer
 */
export function controlAt(root, pointer) {
  let found = root;
  for (const step of pointer.split("/").slice(1)) {
    const child = found.child?.(step.replaceAll("~1", "/").replaceAll("~0", "~"));
    if (!child) break;
    found = child;
  }
  return found;
}

/**
 * Shows an error beside a control and moves the focus there.
 * @param {HTMLElement} node
 * @param {string} message
 */
export function showError(node, message) {
  const id = `form-${ids++}`;
  node.append(h("p.bad.form-error", { id, role: "alert", dir: "auto" }, message));
  const input = /** @type {HTMLElement | null} */ (node.querySelector("input, select, textarea, button"));
  input?.setAttribute("aria-invalid", "true");
  input?.setAttribute("aria-errormessage", id);
  input?.focus();
}

/** @param {HTMLElement} form */
export function clearErrors(form) {
  for (const error of form.querySelectorAll(".form-error")) error.remove();
  for (const input of form.querySelectorAll("[aria-invalid]")) {
    input.removeAttribute("aria-invalid");
    input.removeAttribute("aria-errormessage");
  }
}

/** @type {(slot: Slot) => Control} */
function control(given) {
  const { schema } = given;
  const label = typeof schema.title === "string" && schema.title ? schema.title : given.label;
  const slot = { ...given, label, value: given.value === undefined ? schema.default : given.value };
  if (schema.enum) return choices(slot, schema.enum);
  const types = [schema.type ?? (schema.properties ? "object" : [])].flat();
  const [type, ...others] = types.filter((name) => name !== "null");
  if (others.length || slot.depth > DEPTH_MAX) return jsonField(slot);
  if (!types.includes("null")) return typed(slot, type);
  const made = typed({ ...slot, isRequired: false }, type);
  return { ...made, read: () => made.read() ?? (slot.isRequired ? "null" : undefined) };
}

/** @type {(slot: Slot, type: string | undefined) => Control} */
function typed(slot, type) {
  if (type === "boolean") return choices(slot, [true, false]);
  if (type === "string") return textField(slot);
  if (type === "integer" || type === "number") return numberField(slot);
  if (type === "array") return list(slot);
  return type === "object" && Object.keys(slot.schema.properties ?? {}).length ? object(slot) : jsonField(slot);
}

/** @type {(low: number | undefined, high: number | undefined, unit: string) => string} */
function range(low, high, unit) {
  if (low === undefined) return high === undefined ? "" : `At most ${high}${unit}.`;
  return high === undefined ? `At least ${low}${unit}.` : `From ${low} to ${high}${unit}.`;
}

/** @param {Slot} slot */
const caption = ({ label, isRequired }) => [h("bdi", null, label), !isRequired && h("span.muted", null, " (optional)")];

/** @type {(slot: Slot, rule?: string) => Element | false} */
function hint({ schema: { description } }, rule = "") {
  const text = typeof description === "string" ? description : "";
  return Boolean(text || rule) && h("small.muted", { id: `form-${ids++}` }, h("bdi", null, text), text && " ", rule);
}

/** @type {(slot: Slot, input: HTMLElement, rule?: string) => HTMLElement} */
function labelled(slot, input, rule) {
  const help = hint(slot, rule);
  input.id = `form-${ids++}`;
  if (help) input.setAttribute("aria-describedby", help.id);
  return h("div.form-field", null, h("label", { for: input.id }, caption(slot)), input, help);
}

/** @type {(slot: Slot, values: unknown[]) => Control} */
function choices(slot, values) {
  const words = new Map(
    /** @type {[unknown, string][]} */ ([
      [true, "Yes"],
      [false, "No"],
      [null, "None"],
      ["", "(empty)"],
    ]),
  );
  const options = values.map((value) => [JSON.stringify(value), words.get(value) ?? String(value)]);
  const chosen = JSON.stringify(slot.value) ?? "";
  if (values.length > RADIOS_MAX) {
    const all = [["", slot.isRequired ? "Select…" : "No answer"], ...options];
    const select = h(
      "select",
      null,
      all.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
    );
    return { node: labelled(slot, select), read: () => select.value || undefined };
  }
  if (!slot.isRequired) options.push(["", "No answer"]);
  const name = `form-${ids++}`;
  const radios = options.map(([value, text]) =>
    h("label", null, h("input", { type: "radio", name, value, checked: value === chosen }), h("bdi", null, text)),
  );
  const node = h("fieldset.form-field", null, h("legend", null, caption(slot)), h("div.form-choices", null, radios), hint(slot));
  return { node, read: () => node.querySelector("input:checked")?.value || undefined };
}

/** @type {(slot: Slot) => Control} */
function textField(slot) {
  const { minLength, maxLength } = slot.schema;
  const input = h("textarea.prose", { rows: 1 }, typeof slot.value === "string" ? slot.value : "");
  const node = labelled(slot, input, range(minLength, maxLength, " characters"));
  return { node, read: () => (input.value ? JSON.stringify(input.value) : undefined) };
}

/** @type {(slot: Slot) => Control} */
function numberField(slot) {
  const input = h("input.num", { autocomplete: "off", value: typeof slot.value === "number" ? slot.value : "" });
  const node = labelled(slot, input, range(slot.schema.minimum, slot.schema.maximum, ""));
  function read() {
    const text = input.value
      .trim()
      .replace(/^\+?(-?)0*(?=\d)/, "$1")
      .replace(/^(-?)\./, "$10.");
    if (text && !NUMBER.test(text))
      throw new InputError(`"${input.value}" is not a number. Enter one such as 1200 or 0.5.`, node);
    return text || undefined;
  }
  return { node, read };
}

/** @type {(slot: Slot) => Control} */
function jsonField(slot) {
  const input = h("textarea.id", { rows: 2, spellcheck: "false" }, JSON.stringify(slot.value, null, 2));
  const node = labelled(slot, input, 'Enter JSON, such as true or {"limit": 5}. Plain text is sent as a string.');
  function read() {
    const text = input.value.trim();
    try {
      if (text) JSON.parse(text);
      return text || undefined;
    } catch (error) {
      if (/^[[{"]/.test(text)) throw new InputError(`This is not valid JSON: ${/** @type {Error} */ (error).message}.`, node);
      return JSON.stringify(text);
    }
  }
  return { node, read };
}

/** @type {(slot: Slot) => Control} */
function object(slot) {
  const properties = new Map(Object.entries(slot.schema.properties ?? {}));
  const values = new Map(Object.entries(isObject(slot.value) ? slot.value : {}));
  const required = new Set(slot.schema.required);
  const fields = new Map(
    [...new Set([...properties.keys(), ...required])].map((name) => {
      const schema = schemaOf(properties.get(name));
      return [
        name,
        control({ schema, label: name, isRequired: required.has(name), value: values.get(name), depth: slot.depth + 1 }),
      ];
    }),
  );
  const isBare = slot.depth === 0 && !slot.schema.title;
  const node = h(
    isBare ? "div.form-fields" : "fieldset.form-group",
    null,
    !isBare && h("legend", null, caption(slot)),
    hint(slot),
    [...fields.values()].map((field) => field.node),
  );
  function read() {
    const filled = [...fields].flatMap(([name, field]) => {
      const json = field.read();
      return json === undefined ? [] : [{ name, json }];
    });
    // Required fields produce an empty value by themselves. That must not bring an untouched optional object into the answer.
    if (!slot.isRequired && filled.every(({ json }) => ["[]", "{}", "null"].includes(json))) return undefined;
    return `{${filled.map(({ name, json }) => `${JSON.stringify(name)}: ${json}`).join(", ")}}`;
  }
  return { node, read, child: (name) => fields.get(name) };
}

/** @type {(slot: Slot) => Control} */
function list(slot) {
  const { minItems, maxItems } = slot.schema;
  /** @type {Control[]} */
  const items = [];
  const rows = h("ol.form-fields", null);
  const add = button("Add an item", () => append(undefined).querySelector("input, select, textarea, button")?.focus());
  const limit = () => add.toggleAttribute("disabled", items.length >= (maxItems ?? Number.POSITIVE_INFINITY));
  /** @param {unknown} value */
  function append(value) {
    const item = control({ schema: schemaOf(slot.schema.items), label: "Item", isRequired: true, value, depth: slot.depth + 1 });
    const row = h("li.form-item", null, item.node, button("Remove", remove));
    function remove() {
      items.splice(items.indexOf(item), 1);
      row.remove();
      limit();
      add.focus();
    }
    items.push(item);
    rows.append(row);
    limit();
    return row;
  }
  // Only a short first level is prefilled, because nested minimums would multiply.
  const firstCount = slot.isRequired && slot.depth <= 1 ? Math.min(minItems ?? 0, FIRST_ITEMS_MAX) : 0;
  for (const value of Array.isArray(slot.value) ? slot.value : Array.from({ length: firstCount })) append(value);
  const help = hint(slot, range(minItems, maxItems, " items"));
  const node = h("fieldset.form-group", null, h("legend", null, caption(slot)), help, rows, h("p", null, add));
  function read() {
    const texts = items.map((item) => {
      const json = item.read();
      if (json === undefined) throw new InputError("This item is empty. Fill it in or remove it.", item.node);
      return json;
    });
    return texts.length || slot.isRequired ? `[${texts.join(", ")}]` : undefined;
  }
  return { node, read, child: (position) => items[Number(position)] };
}
