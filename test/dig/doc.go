// Package dig starts a cluster on this machine, and asks it with the real dig, so that a client
// that shares no code with authd judges its answers.
//
// Read TestStory first. It follows one customer through a rotation, the loss of a node and a theft,
// and runs wherever dig is installed:
//
//	go test -v ./test/dig -run Story
//
// The other tests need the tag integration. Package testbed is their harness.
package dig
