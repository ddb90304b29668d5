// Package api has what programs need to talk to authd: the JSON types of its HTTP API and
// a client. It imports only the standard library.
//
// Each type is described in openapi.json, which authd serves at /openapi.json.
package api
