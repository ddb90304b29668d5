// Package keys has the life of DKIM keys (RFC 6376, RFC 8463): it makes them, encrypts them, and
// says when each one signs and when it ends.
//
// All keys of a domain are a Ring. A Policy has the times. Ring.Next says which step is due, and
// Ring.Take carries it out. Both get the time as an argument, so they give the same result on
// every node. A ring never changes: a step makes a new one.
//
// A key may sign from its ready time on: all nodes answer with its record, and no cache can still
// have what the name answered before. The ring refuses anything earlier. It does not ask the nodes
// itself: whoever takes StepConfirm has done that. Nor does it check the customer's DNS: Ring.Seen
// says what is there.
//
// This package does not know DNS servers, Raft, or who owns a domain. Only pair.go, private.go,
// seal.go, child.go, signatures.go and generator.go with frame.go use randomness, files or processes. The replicated machine
// calls none of them. Private keys print as "(private)".
//
// Whoever can read the file of key-encryption keys can open every private key in a log, snapshot
// or backup. Whoever can write the file can make new private keys unreadable. To read or replace
// the old ones, they need the old key-encryption key.
//
// # Decisions
//
//   - A key signs only if the customer's DNS points to it. So a domain with CNAMEs starts without a signing key. The DNS check
//     that verifies the domain chooses the first key (seen.go).
//   - Customers with CNAMEs have two or three selectors. Their records cannot change, so keys take turns: one signs, one waits,
//     one is still published for old mail (slots.go).
//   - An old key ends when nobody uses it. The nodes count who fetched the key and who queries it in DNS. So it stays for 16 to 22
//     days after the switch, and longer if a node does not report its counts (usage.go).
//   - A stolen key is never revoked before the next one signs. So mail always has a valid signature (emergency.go).
//
// # Where things are
//
// The ring:
//   - ring.go has the keys and their stages. step.go says what is due, and does it, also sooner if
//     somebody asks. policy.go has the times. usage.go says whether an old key is still in use.
//   - seen.go says which keys receivers can find, as the customer's DNS shows. slots.go chooses the
//     slot of a new key, and says how long caches may have what its name answered before.
//   - emergency.go replaces a stolen key. bring.go takes keys that operators import. leave.go ends
//     the keys of a domain that leaves. takeover.go restores a backup.
//   - exposure.go reports which compromised keys still verify, and until when.
//   - encode.go writes the ring as bytes, and decode.go reads it.
//
// Single keys:
//   - pair.go has private keys and record.go public ones. weak.go refuses bad ones. selector.go
//     makes their names.
//   - private.go and public.go read keys of other tools, with text.go and bind.go. If a text is no
//     key, found.go says what it is.
//   - seal.go and seal_file.go encrypt private keys, and change the key-encryption key.
//
// Child processes:
//   - child.go runs a child process, and signatures.go has one sign mail for mail servers without keys.
//   - generator*.go has one make keys, and frame.go is what the two say to each other. lab.go makes cheap keys for lab builds.
//
// Read cluster/state next: it keeps a ring for every domain.
package keys
