// Package e2e tests the built program on free loopback ports: its commands, its pages in a browser,
// and restarts, restores and upgrades. The tests that need a network of their own are in
// test/integration.
//
// It contains only tests. Package testbed builds the program and starts its clusters, and the files
// named harness_*_test.go have the fixtures that only this package needs. The files that use
// the browser need the build tag integration, so that the quick tests do not compile its driver.
package e2e
