// Messages to a platform's page that embeds the set-up page in a frame.
// This file is appended to the shared script of package webui.
//
//   body[data-around]     the origins of pages that may show this one in a frame, and hear what happens here
//   main[data-done]       all is set up
//   a[data-closes]        ends the set-up: the page around may close the frame, or else the link is followed

// The browser gives a message only to the origin that it is for. Some browsers say which one is there.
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
    if (height) tell({ type: "authd:height", height }); // none: the frame is hidden, and must be as high as before when it comes back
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
      if (shown) open(link.href, "_top"); // the page around did not listen
    }, 1000);
  });
}
