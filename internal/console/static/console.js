// The console's time zone cookie and search suggestions.
// This file is appended to the shared script of package webui, which defines fetchPage and applyUpdate.
//
//   input[data-search]    a search field whose results update as the user types

// The console shows times in the browser's time zone: see browserTimeZone in package console.
if (document.body.classList.contains("console")) {
  document.cookie = `time_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; max-age=31536000; samesite=strict`;
}

document.addEventListener("input", ({ target: field }) => {
  if (!("search" in field.dataset)) return;
  const text = field.value;
  setTimeout(async () => {
    if (field.value !== text) return; // the user is still typing
    const page = await fetchPage("GET", `${location.pathname}?${new URLSearchParams({ [field.name]: text })}`).catch(() => {});
    if (page && field.value === text) applyUpdate(page);
  }, 200);
});
