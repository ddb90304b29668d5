// Package apiserver serves the HTTP API. The API speaks JSON under /v1. It describes itself at
// /openapi.json (OpenAPI 3.1), and answers errors with problem documents (RFC 9457).
//
// It checks the token, reads the input strictly, and hands commands to the cluster. It does not
// decide which domains, pools or records may exist: cluster/state does, because only there do
// simultaneous requests have an order. Reads come from this node's own data. Every node takes
// every request.
//
// It keeps no sessions, follows no redirects, trusts no forwarding headers, answers no requests
// from pages of other origins, and takes no compressed bodies.
//
// # Decisions
//
//   - A console session is the access token itself, encrypted in a cookie. So nothing is stored, and pages have no permissions of
//     their own (internal/console/session.go). Only log-outs are replicated, so that a copied cookie ends with the session
//     (cluster/state/accounts/session.go).
//
// # Where things are
//
// Package request has what every request shares. Read it first: then a subject is a few files, and needs no other.
//
// handler.go has the way of each request, and logins.go counts those with a wrong token. Each subject is a type of its own, whose fields
// say what it needs. subjects.go makes them, and so shows how they depend on each other. Package listen takes connections.
//
// The subjects, each a package:
//   - domains: customers' domains, their DNS checks and keys, and why their mail fails.
//   - setup: what customers see who add their records.
//   - signing: keys for mail servers and vendors.
//   - platform: what domains share, and records.
//   - events: what happened, and webhooks.
//   - nodes: the nodes and their backups.
//   - tokens: access tokens.
//
// What concerns all subjects stays here: wrong*.go have the list of what is wrong, health.go and metrics*.go show it to programs.
//
// Read cluster next.
package apiserver
