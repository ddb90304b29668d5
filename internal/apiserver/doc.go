// Package apiserver serves the HTTP API, which uses JSON under /v1. It publishes an OpenAPI 3.1
// document for each audience at /openapi.json, and returns errors as problem documents (RFC 9457).
//
// The server authenticates the token, parses the input strictly, and proposes commands to the
// cluster. It does not decide which domains, pools or records may exist. Package state
// does, because concurrent requests have an order only there. Every node accepts every request,
// and reads from its own copy of the data. It first catches up with the leader, so that a client
// sees its own writes at any node; [request.Routes.CatchesUp] names the exceptions.
//
// The server stores no sessions, follows no redirects and trusts no forwarding headers. It accepts
// neither cross-origin requests nor compressed bodies.
//
// # Decisions
//
// A console session is the access token itself, encrypted in a cookie. Nothing needs to be stored,
// and the pages have no permissions of their own. Only logouts are replicated, so that a copy of
// the cookie stops working when the session ends. See [Handler.EndSession].
//
// # Where things are
//
// Read package request first. It contains the code that all operations share, and each resource can
// then be read on its own.
//
// [Handler.ServeHTTP] authenticates and routes each request. Each resource is served by a separate
// type whose fields list its dependencies. [Handler.registerResources] creates these types, and
// thereby shows how they depend on each other. Package listen accepts the connections.
//
// The resources are in these subpackages:
//   - domains: customers' domains, their DNS checks and keys.
//   - setup: the operations for customers who add their DNS records.
//   - signing: keys for mail servers.
//   - platform: tenants, pools, zones, name servers, records and settings.
//   - reports: DMARC reports.
//   - events: the audit log and webhooks.
//   - nodes: cluster members and backups.
//   - tokens: access tokens.
//
// The operations that span all resources are in this package: the status with its issues
// ([listIssues]), the health checks and the metrics.
//
// Read package cluster next.
package apiserver
