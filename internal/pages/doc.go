// Package pages serves HTML: the set-up page to a platform's customers, and the console to its staff.
//
// It has no rights and no data of its own. Each page asks the API, in the name of whoever opened it: with
// the secret of a set-up link, or with the access token of the operator who logged in. So the API's scopes,
// limits and audit hold for pages too. Pages work without the script (static/pages.js), and load nothing
// from other origins.
//
// Read next: pages.go for what all pages share, setup.go for the customers' page, console.go for the staff's.
package pages
