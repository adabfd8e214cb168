// Lets any module request a new rendering of the page without importing the page.

let draw = () => {};
let isPending = false;

/** @param {() => void} drawPage */
export function onRedraw(drawPage) {
  draw = drawPage;
}

/** Renders the page once, after the current task. */
export function redraw() {
  if (isPending) return;
  isPending = true;
  queueMicrotask(() => {
    isPending = false;
    draw();
  });
}
