// Package failover is the agent's client for the nodes of a cluster.
//
// A [Client] sends each request to one node after another, until one answers. It stores no keys, and
// leaves it to its caller to decide what to do when no node answers.
//
// The operator may list only some of the nodes. [Client.NextChanges] learns of the others from the
// change feed, and [Client.ProbeNodes] finds out which of them the agent can reach, so that mail does
// not wait for an address behind a firewall. [Survey] asks every node once, for "authd agent check".
package failover
