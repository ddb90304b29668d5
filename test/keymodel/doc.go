// Package keymodel has only tests. They explore every state that a [authd/keys.Ring] can reach under
// leaks, outages and worst-case caches, and check the guarantees of docs/reference/rules.md in
// each. With AUTHD_LONG=1, they use larger bounds, and check that the search notices each broken
// rule.
//
// Raft, delayed DNS checks, hidden nodes and key generation are not modelled.
package keymodel
