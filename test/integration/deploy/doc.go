// Package deploy follows the guides to installing and recovering authd on simulated machines, with
// the packages and the other files in the repository's folder deploy.
//
// The tests that boot systemd or run podman need root, and run only with the flag -system.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package deploy
