// Package console serves the web console for a platform's staff.
//
// The console has no privileges and no data of its own. Each page calls the API, through package
// api, with the access token of the operator who logged in. The token is kept in an encrypted
// session cookie. The console is in English, and does not render the customer's setup page (package
// setuppage); it only creates links to it. Those links and DNS checks are its only writes. For
// other changes, the pages name a command.
//
// [Handler.Register] lists the pages. Package webui adds the security headers and shared assets.
package console
