// Package cluster tests three real nodes among the programs that watch them: bulk rotations,
// faults, the loss of all nodes, and monitoring with Prometheus.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package cluster
