// Package keyusage says which keys are in use: which mail servers got the private key, and
// whether resolvers still ask for its public key. An old key is revoked only when nobody uses it
// any more, so what this package says may be too careful, and never too hopeful.
//
// Each node keeps a Record of what it saw itself, in a file beside its log. To learn about a key, a
// node asks all others. A node that doesn't answer, or that lost a part of its record, is named:
// what is not known counts as used.
//
// record.go is what a node remembers, and file.go how that is stored. signer.go says how mail
// servers are told apart. ask.go asks all nodes: about keys (key.go), about mail servers (lives.go),
// about all that a rotation of many domains replaces (fleet.go), and about signatures that nodes made
// for mail servers without keys (signed.go).
//
// This package does not decide when a key is revoked: keys does, and internal/leader asks for it.
package keyusage
