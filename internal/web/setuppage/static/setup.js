// The setup page's language menu, and its messages to a platform's page that embeds it in a frame.
// This file is appended to the shared script of package webui.
//
//   body[data-parent]     the origin that may embed this page and receive its messages
//   main[data-done]       setup is complete
//   a[data-close]         ends the setup; the link is followed unless the parent page closes the frame

const parentOrigin = parent === window ? undefined : document.body.dataset.parent;

function postToParent(message) {
  if (parentOrigin) parent.postMessage(message, parentOrigin);
}

// Escape closes the innermost thing that is open.
document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  const menu = document.querySelector(".languages[open]");
  if (!menu) return postToParent({ type: "authd:closed" });
  event.preventDefault();
  menu.open = false;
  menu.querySelector("summary").focus();
});

function postIfDone() {
  if (document.querySelector("main[data-done]")) postToParent({ type: "authd:done" });
}

if (parentOrigin) {
  new ResizeObserver(() => {
    const height = Math.ceil(document.documentElement.getBoundingClientRect().height);
    if (height) postToParent({ type: "authd:height", height }); // 0 means that the frame is hidden and must keep its last height
  }).observe(document.documentElement);
  postIfDone();
  document.addEventListener("viewchange", postIfDone);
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
