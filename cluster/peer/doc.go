// Package peer carries calls between the nodes of a cluster, and the messages of Raft, over
// mutual TLS.
//
// Each end shows a certificate of the cluster's CA, and says first how far it is (Hello). What
// comes over a connection counts as said by the node that its certificate names, and by no other.
// Connections that don't say who they are, and those of one peer, are bounded.
//
// It doesn't know what a call means, who is a member, or who leads: its Config asks. It keeps no
// certificates and issues none. If a call fails, it says whether the request certainly never left
// (ErrNotSent); what that means for a write is for the caller to decide.
//
// # Where things are
//
//   - link.go accepts and dials, conns.go counts connections, tcp.go is the network below.
//   - hello.go is what nodes say first, call.go calls and answers.
//   - raft.go carries Raft's messages, each in the name of the node that sent it.
//   - join.go lets a node ask for its first certificate, identify.go asks who lives at an address.
//
// Read cluster next, which says what the calls ask and who may connect.
package peer
