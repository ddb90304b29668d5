// The setup page's language menu and address, and its messages to a platform's page that embeds it in a frame.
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

// A click outside the frame reaches this page only as a loss of the focus.
function closeMenuUnlessInside({ target }) {
  const menu = document.querySelector(".languages[open]");
  if (menu && (target === window || !menu.contains(target))) menu.open = false;
}
document.addEventListener("pointerdown", closeMenuUnlessInside);
addEventListener("blur", closeMenuUnlessInside);

// The node drops a parameter that no longer applies with a redirect. A live update follows that, so the address must too.
document.addEventListener("fetched", ({ detail: request }) => {
  const url = new URL(request.responseURL || location.href);
  const isThisPage = document.body.classList.contains("setup") && url.pathname === location.pathname;
  if (isThisPage && url.search !== location.search) history.replaceState(null, "", url);
});

// postHeight includes the open language menu, which can reach below a short page.
function postHeight() {
  const page = document.documentElement.getBoundingClientRect();
  const menu = document.querySelector(".languages[open] ul")?.getBoundingClientRect();
  const height = Math.ceil(Math.max(page.height, menu ? menu.bottom - page.top + 8 : 0));
  if (page.height) postToParent({ type: "authd:height", height }); // 0 means that the frame is hidden and must keep its last height
}

function postIfDone() {
  if (document.querySelector("main[data-done]")) postToParent({ type: "authd:done" });
}

if (parentOrigin) {
  new ResizeObserver(postHeight).observe(document.documentElement);
  document.querySelector(".languages")?.addEventListener("toggle", postHeight);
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
