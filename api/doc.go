// Package api defines the JSON types of authd's HTTP API, and a [Client] that calls it.
// It imports only the standard library, so any Go program can depend on it.
//
// The package does not serve the API. The handlers are in [authd/internal/apiserver].
//
// Two OpenAPI documents in this directory are generated from these types: openapi.json has the
// operations for applications, and openapi-operators.json has those for operators.
package api
