// The console shows times in the browser's time zone: see browserTimeZone in package console.
if (document.body.classList.contains("console")) {
  document.cookie = `time_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; max-age=31536000; samesite=strict`;
}

// An open page must not look current once its node is gone, or its session has ended.
function watchContact(notice) {
  let lastContact = new Date(), hasEnded = false, retryTimer;
  document.addEventListener("fetched", ({ detail: request }) => {
    clearTimeout(retryTimer);
    const url = new URL(request.responseURL || location.href);
    if (url.pathname === "/login") {
      if (!url.searchParams.has("expired")) url.searchParams.set("ended", "1");
      url.searchParams.set("next", location.pathname + location.search);
      hasEnded = true;
      location.replace(url);
    } else if ([200, 404, 410].includes(request.status)) {
      lastContact = new Date();
      notice.hidden = true;
    } else {
      // Live updates back off for minutes, but a restart takes seconds.
      retryTimer = setTimeout(() => { if (!document.hidden) isLive() ? refresh() : ask(); }, 3000);
      if (!notice.hidden) return;
      notice.querySelector("span").textContent = lastContact.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
      notice.hidden = false;
    }
  });

  // A page with live updates asks by itself.
  const isLive = () => Boolean(document.body.dataset.refresh);
  const ask = () => fetchPage("GET", "/session").then(() => true, () => false);
  const askUnlessLive = () => { if (!document.hidden && !isLive()) ask(); };
  setInterval(askUnlessLive, 15000);
  document.addEventListener("visibilitychange", askUnlessLive);

  // A double click must send a form only once. The page may outlive a submission, because the
  // reader can stop the navigation, or come back.
  let isSubmitting = false;
  addEventListener("pageshow", () => { isSubmitting = false; });

  // Without contact, a form would replace the page with the browser's error page.
  document.addEventListener("submit", async (event) => {
    const form = event.target;
    if (form.method !== "post" || form.closest("footer")) return; // signing out must always be tried
    event.preventDefault();
    if (isSubmitting) return;
    isSubmitting = true;
    if (!await ask() || hasEnded) {
      isSubmitting = false;
      return;
    }
    setTimeout(() => { isSubmitting = false; }, 5000);
    if (!form.isConnected) document.body.append(form); // an update has replaced it
    form.submit();
  });
}

const contactNotice = document.getElementById("contact-lost");
if (contactNotice) watchContact(contactNotice);
