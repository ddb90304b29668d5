// The console's time zone cookie and search suggestions.
// This file is appended to the shared script of package webui, which defines load and show.
//
//   input[data-search]    has a list of what fits, which follows what is typed

// The console shows times in the browser's time zone: see zoneOf in console.go.
if (document.body.classList.contains("console")) {
  document.cookie = `zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; max-age=31536000; samesite=strict`;
}

document.addEventListener("input", ({ target: field }) => {
  if (!("search" in field.dataset)) return;
  const text = field.value;
  setTimeout(async () => {
    if (field.value !== text) return; // somebody goes on typing
    const page = await load("GET", `${location.pathname}?${new URLSearchParams({ [field.name]: text })}`).catch(() => {});
    if (page && field.value === text) show(page);
  }, 200);
});
