// Package dig starts a cluster on this machine, and asks it with the real dig, so that a client
// that shares no code with authd judges its answers:
//
//	go test -tags integration ./test/dig
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package dig
