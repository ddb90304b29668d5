// Messages to a platform's page that embeds the setup page in a frame.
// This file is appended to the shared script of package webui.
//
//   body[data-ancestors]  the origins that may embed this page and receive its messages
//   main[data-done]       setup is complete
//   a[data-close]         ends the setup; the link is followed unless the parent page closes the frame

// The browser delivers a message only if its target origin matches the parent's, so it is safe to
// post to all allowed origins. Some browsers expose the actual one in ancestorOrigins.
const parentOrigins = parent === window ? [] : (document.body.dataset.ancestors?.split(" ") ?? [])
  .filter((origin) => origin === (location.ancestorOrigins?.[0] ?? origin));

function postToParent(message) {
  for (const origin of parentOrigins) parent.postMessage(message, origin);
}

function postIfDone() {
  if (document.querySelector("main[data-done]")) postToParent({ type: "authd:done" });
}

if (parentOrigins.length) {
  new ResizeObserver(() => {
    const height = Math.ceil(document.documentElement.getBoundingClientRect().height);
    if (height) postToParent({ type: "authd:height", height }); // 0 means that the frame is hidden and must keep its last height
  }).observe(document.documentElement);
  postIfDone();
  document.addEventListener("viewchange", postIfDone);
  document.addEventListener("keydown", (event) => { if (event.key === "Escape") postToParent({ type: "authd:closed" }); });
  document.addEventListener("click", (event) => {
    const link = event.target.closest("[data-close]");
    if (!link) return;
    event.preventDefault();
    postToParent({ type: "authd:closed" });
    setTimeout(() => {
      const visible = document.documentElement.getClientRects().length > 0;
      if (visible) open(link.href, "_top"); // the parent page did not close the frame
    }, 1000);
  });
}
