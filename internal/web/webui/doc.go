// Package webui holds the code that the staff console (package console) and the customer's setup
// page (package setuppage) share: security headers, static files, the page frame with the
// platform's branding, template functions, and the API client.
//
// It serves no pages of its own, and imports neither of those packages. Pages have no privileges
// and no data: each one calls the API with its visitor's credential, so the API's roles, limits
// and audit log apply. Pages work without JavaScript and load nothing from other origins.
//
// Start with [NewHandler].
package webui
