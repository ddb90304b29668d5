// The console shows times in the browser's time zone: see browserTimeZone in package console.
if (document.body.classList.contains("console")) {
  document.cookie = `time_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; path=/; max-age=31536000; samesite=strict`;
}
