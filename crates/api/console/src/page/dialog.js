// The dialog for all changes. It collects the input, describes the effect, and applies it after confirmation.

import { h, render } from "./vendor/preact.js";
import { useLayoutEffect, useRef, useState } from "./vendor/hooks.js";
import { refresh } from "./hooks.js";
import { button, html, submitted } from "./views.js";

/** Returns a form field: a drop-down list if `options` is set, a text area if `rows` is set. */
export function field(label, name, { options, value, ...more } = {}) {
  const attributes = { name, id: `field-${name}`, required: true, autocomplete: "off", spellcheck: false, ...more };
  const input = options
    ? h("select", attributes, options.map((option) => html`<option>${option}</option>`))
    : h(more.rows ? "textarea" : "input", { ...attributes, defaultValue: value });
  return html`<label for=${attributes.id}>${label}</label>${input}`;
}

/**
 * Opens a dialog. `plan` receives the values of `fields` and must have no side effects. It returns { effect,
 * details, run }: the end of the sentence "This will ...", additional content, and the function that applies
 * the change. A dialog that does not change the cluster passes `submit` instead of `plan`.
 */
export function openDialog(title, props) {
  const container = document.getElementById("dialog");
  render(h(Dialog, { key: Math.random(), title, ...props, onClose: () => render(null, container) }), container);
}

/** Returns a button that opens a dialog for a change. */
export const changeButton = (title, props, kind) => button(title, () => openDialog(title, props), kind);
/** Like `changeButton`, for a change that needs no input or lookup. */
export const confirmButton = (title, effect, run, kind) => changeButton(title, { plan: () => ({ effect, run }) }, kind);

/** Ignores the second click of a double click on Review, which would otherwise land on Confirm. */
const ignoreDoubleClick = (event) => event.detail > 1 && event.preventDefault();

function Dialog({ title, fields, plan, submit, onClose }) {
  const dialog = useRef();
  const [{ planned, problem, isBusy }, setState] = useState({});
  const close = () => dialog.current?.close();

  async function advance(values) {
    if (isBusy) return;
    setState({ planned, isBusy: true });
    try {
      if (!planned && !submit) return setState({ planned: await plan(values) });
      await (planned ? planned.run() : submit(values));
      close();
    } catch (error) {
      const isOutcomeUnknown = planned && (error.status === 408 || !(error.status < 500));
      setState({ planned, problem: `${error.message}${isOutcomeUnknown ? " (The change may still have been applied. Check before you retry.)" : ""}` });
    }
    refresh();
  }

  useLayoutEffect(() => {
    dialog.current.showModal();
    if (!fields) advance();
  }, []);
  // Focus the description, not the button, so that a held key cannot confirm a change that the user has not
  // read.
  useLayoutEffect(() => void dialog.current.querySelector(planned ? ".plan" : "input, textarea")?.focus(), [planned]);

  return html`
    <dialog ref=${dialog} onClose=${onClose} onCancel=${(event) => isBusy && planned && event.preventDefault()} aria-label=${title}>
      <form onSubmit=${submitted(advance)}>
        <h2>${title}</h2>
        <div hidden=${!!planned}>${fields}</div>
        ${planned && html`<div class="plan" tabindex="-1"><p>This will ${planned.effect}.</p>${planned.details}</div>`}
        ${problem && html`<p class="alert" role="alert">${problem}</p>`}
        <fieldset class="actions" disabled=${!!(isBusy && planned)}>
          ${button("Close", close)} ${planned && fields && button("Back", () => setState({}))}
          <button class="primary" aria-busy=${!!isBusy} onClick=${ignoreDoubleClick}>${submit ? title : planned ? "Confirm" : "Review"}</button>
        </fieldset>
      </form>
    </dialog>
  `;
}
