// Package e2e tests the built program, alone and together with real name servers, mail servers and
// a browser. It contains only tests and exports nothing.
//
// Tests in package e2e run authd on free loopback ports. Tests in package e2e_test are lab tests:
// each runs in its own network namespace, where it can use port 53 and simulate the public DNS. The
// files named harness_*_test.go contain the shared fixtures; read lab, cluster and internetEnv
// first.
package e2e
