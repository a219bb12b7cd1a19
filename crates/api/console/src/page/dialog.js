// Every change goes through here: what is wanted, then what that will do, and only then is it done.

import { h, render } from "./vendor/preact.js";
import { useLayoutEffect, useRef, useState } from "./vendor/hooks.js";
import { refresh } from "./hooks.js";
import { button, html, submitted } from "./views.js";

/** A field of a form: with `options` a choice, with `rows` of several lines. */
export function field(label, name, { options, value, ...more } = {}) {
  const given = { name, id: `field-${name}`, required: true, autocomplete: "off", spellcheck: false, ...more };
  const input = options
    ? h("select", given, options.map((option) => html`<option>${option}</option>`))
    : h(more.rows ? "textarea" : "input", { ...given, defaultValue: value });
  return html`<label for=${given.id}>${label}</label>${input}`;
}

/**
 * Opens a dialog. `plan` gets what was put into `fields`, changes nothing, and gives { will, details, run }: a sentence, what else to
 * show, and what does it. A dialog that changes nothing in the cluster has `take` in its place.
 */
export function ask(title, what) {
  const place = document.getElementById("dialog");
  render(h(Dialog, { key: Math.random(), title, ...what, onClose: () => render(null, place) }), place);
}

/** A button for a change. */
export const change = (title, what, kind) => button(title, () => ask(title, what), kind);
/** The same where nothing has to be filled in or looked up. */
export const confirmed = (title, will, run, kind) => change(title, { plan: () => ({ will, run }) }, kind);

/** The second half of a double click on Review would land on Confirm. */
const notTwice = (event) => event.detail > 1 && event.preventDefault();

function Dialog({ title, fields, plan, take, onClose }) {
  const dialog = useRef();
  const [{ planned, problem, isBusy }, setState] = useState({});
  const close = () => dialog.current?.close();

  async function advance(given) {
    if (isBusy) return;
    setState({ planned, isBusy: true });
    try {
      if (!planned && !take) return setState({ planned: await plan(given) });
      await (planned ? planned.run() : take(given));
      close();
    } catch (error) {
      const isInDoubt = planned && (error.status === 408 || !(error.status < 500));
      setState({ planned, problem: `${error.message}${isInDoubt ? " (It may have been done all the same: look before you try again.)" : ""}` });
    }
    refresh();
  }

  useLayoutEffect(() => {
    dialog.current.showModal();
    if (!fields) advance();
  }, []);
  // Not on the button: a key that is held down would confirm what nobody has read.
  useLayoutEffect(() => void dialog.current.querySelector(planned ? ".plan" : "input, textarea")?.focus(), [planned]);

  return html`
    <dialog ref=${dialog} onClose=${onClose} onCancel=${(event) => isBusy && planned && event.preventDefault()} aria-label=${title}>
      <form onSubmit=${submitted(advance)}>
        <h2>${title}</h2>
        <div hidden=${!!planned}>${fields}</div>
        ${planned && html`<div class="plan" tabindex="-1"><p>This will ${planned.will}.</p>${planned.details}</div>`}
        ${problem && html`<p class="alert" role="alert">${problem}</p>`}
        <fieldset class="actions" disabled=${!!(isBusy && planned)}>
          ${button("Close", close)} ${planned && fields && button("Back", () => setState({}))}
          <button class="primary" aria-busy=${!!isBusy} onClick=${notTwice}>${take ? title : planned ? "Confirm" : "Review"}</button>
        </fieldset>
      </form>
    </dialog>
  `;
}
