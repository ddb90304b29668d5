// Messages to a platform's page that embeds the set-up page in a frame.
// This file is appended to the shared script of package webui.
//
//   body[data-around]     the origins that may embed this page and receive its messages
//   main[data-done]       setup is complete
//   a[data-closes]        ends the setup; the link is followed unless the parent page closes the frame

// The browser delivers a message only if its target origin matches the parent's, so it is safe to
// post to all allowed origins. Some browsers expose the actual one in ancestorOrigins.
const around = parent === window ? [] : (document.body.dataset.around?.split(" ") ?? [])
  .filter((origin) => origin === (location.ancestorOrigins?.[0] ?? origin));

function tell(message) {
  for (const origin of around) parent.postMessage(message, origin);
}

function tellDone() {
  if (document.querySelector("main[data-done]")) tell({ type: "authd:done" });
}

if (around.length) {
  new ResizeObserver(() => {
    const height = Math.ceil(document.documentElement.getBoundingClientRect().height);
    if (height) tell({ type: "authd:height", height }); // 0 means that the frame is hidden and must keep its last height
  }).observe(document.documentElement);
  tellDone();
  document.addEventListener("viewchange", tellDone);
  document.addEventListener("keydown", (event) => { if (event.key === "Escape") tell({ type: "authd:closed" }); });
  document.addEventListener("click", (event) => {
    const link = event.target.closest("[data-closes]");
    if (!link) return;
    event.preventDefault();
    tell({ type: "authd:closed" });
    setTimeout(() => {
      const shown = document.documentElement.getClientRects().length > 0;
      if (shown) open(link.href, "_top"); // the parent page did not close the frame
    }, 1000);
  });
}
