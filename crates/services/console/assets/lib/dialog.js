// Modal dialogs. A page has at most one, which the layout renders.

import { CLUSTER_NAME } from "./cluster.js";
import { h } from "./dom.js";
import { button, callout, field, icon } from "./ui.js";

/**
 * Opens a form in a dialog. `values` below is an object with the form's named fields.
 *
 * - `title`, and `action`, the label of the button that makes the change. `danger` and `wide` change the look.
 *   `action` may be a function, which returns null if the review has found nothing to change.
 * - `fields(values)` renders the form, and runs again after every input.
 * - `review(values)`, if given, adds a step: it resolves to elements that show the effect of the change.
 * - `confirmName`, if given, is a name that the user must type.
 * - `submit(values)` makes the change. It may resolve to a message, which is shown after the dialog has closed.
 *
 * An error from `review` or `submit` is shown in the dialog. After a change, the page reloads its data.
 */
export function openDialog(page, { title, action, danger, wide, fields, review, confirmName, submit }) {
  const state = { values: {}, effect: null, errorMessage: null, isBusy: false };
  const set = (changes) => {
    Object.assign(state, changes);
    page.update();
  };
  const close = () => {
    if (page.dialog === view) page.dialog = null;
    page.update();
  };
  const readValues = (form) => Object.fromEntries(new FormData(form));
  const needsReview = () => review && !state.effect;
  const attempt = async (step) => {
    set({ isBusy: true, errorMessage: null });
    await step().catch((error) => set({ errorMessage: error.message }));
    set({ isBusy: false });
  };
  const showEffect = async () => {
    const reviewed = JSON.stringify(state.values);
    const effect = [await review(state.values)].flat(Infinity).filter(Boolean);
    // If the user has edited the form in the meantime, the effect is not that of the values that would be submitted.
    if (JSON.stringify(state.values) === reviewed) showStep({ effect });
  };
  const showStep = (changes) => {
    set(changes);
    // The focused control may be hidden or gone after the next frame. A held Enter key must not make the change.
    requestAnimationFrame(() => {
      const dialog = document.querySelector("dialog[open]");
      const hasFocus = dialog?.contains(document.activeElement) && document.activeElement.checkVisibility();
      if (!hasFocus) dialog?.querySelector("[data-key=confirmation], [data-key=cancel]")?.focus();
    });
  };
  const submitLabel = () => {
    if (needsReview() && fields) return "Review";
    return typeof action === "function" ? action() : action;
  };
  const apply = async () => {
    if (confirmName !== undefined && state.values.confirmation !== confirmName) throw new Error(`The name does not match ${confirmName}.`);
    const message = await submit(state.values);
    close();
    if (message) page.toast(message);
    page.refresh();
  };
  const onSubmit = (event) => {
    event.preventDefault();
    if (state.isBusy) return;
    state.values = readValues(event.target);
    attempt(needsReview() ? showEffect : apply);
  };
  const view = () => h("dialog", { class: wide && "wide-dialog", "data-key": title, "aria-labelledby": "dialog-title", onclose: close },
    h("form", { onsubmit: onSubmit, oninput: (event) => set({ values: readValues(event.currentTarget) }) },
      h("h2", { id: "dialog-title" }, title),
      CLUSTER_NAME && h("p.dialog-cluster", null, icon("Server"), " Cluster ", h("strong", null, CLUSTER_NAME)),
      // The fields stay in the form during the review, so that they keep their values.
      h("div.fields", { hidden: Boolean(state.effect) }, fields?.(state.values)),
      h("div.fields", null,
        // Rendering moves elements into the page, so it needs copies.
        state.effect?.map((node) => (typeof node === "string" ? h("p", null, node) : node.cloneNode(true))),
        confirmName !== undefined && !needsReview() && field(`Type ${confirmName} to confirm`, h("input", { name: "confirmation", autocomplete: "off", autofocus: true, "data-key": "confirmation" })),
        state.errorMessage && callout("bad", state.errorMessage)),
      h("div.buttons", null,
        state.effect && fields && button("Back", { "data-key": "back", onclick: () => showStep({ effect: null, errorMessage: null }) }),
        button("Cancel", { "data-key": "cancel", onclick: close }),
        submitLabel() && button(submitLabel(), {
          kind: danger && !(needsReview() && fields) ? "danger" : "primary",
          type: "submit",
          "data-key": "submit",
          "aria-disabled": String(state.isBusy),
        }))));
  page.dialog = view;
  if (review && !fields) attempt(showEffect);
  else page.update();
}
