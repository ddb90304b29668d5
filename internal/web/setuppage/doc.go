// Package setuppage serves the setup page, which shows a platform's customer, in the customer's
// language, which DNS records to add and what is wrong with the existing ones.
//
// The page has no login, no privileges and no data of its own. It calls the API, through package
// api, with the secret in the setup link. It does not depend on the staff console.
//
// [Handler.Register] lists the routes. Package webui adds the security headers and shared assets.
package setuppage
