// Package peer carries calls and Raft messages between the nodes of a cluster over mutual TLS.
//
// Both ends of a connection present a certificate issued by the cluster CA and then exchange a
// [Hello] that describes their state. Everything received on a connection is attributed to the node
// named in its certificate. The number of unauthenticated connections is limited, and so is the
// number of connections per peer.
//
// The package does not interpret calls and knows nothing about membership or leadership; it relies
// on the callbacks in [Config] for those. It neither stores nor issues certificates. If a call
// fails, the error tells whether the request was definitely not sent ([ErrNotSent]); the caller
// decides what that means for a write.
//
// Read [Config] and [Transport] first, then [Transport.Call] and [Transport.ServeRaft]. [Join] lets
// a new node redeem its join token, and [FetchCertificate] finds out which node is
// listening at an address. Read package cluster next. It defines the calls and decides who may
// connect.
package peer
