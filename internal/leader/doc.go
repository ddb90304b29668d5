// Package leader does what nobody requests: it takes the steps of keys that are due, carries
// rotations of many domains forward, and asks customers' and registrars' DNS.
//
// Only the cluster's leader does it. A node gives it a context that ends with the node's term
// (Leader.Lead), and what it remembers ends there too: the next leader finds in the replicated
// state where to go on.
//
// It decides nothing about what may happen. cluster/state says what is due, and checks each step
// again when it is applied. A step is never taken by a clock that most nodes don't agree with
// (Node.TimeMoves), and no key signs before all serving nodes were seen to answer with it.
//
// # Decisions
//
//   - Good news counts at once and from any node, bad news after a second check. A false "gone" could stop a customer's mail. So another
//     node checks again ten minutes later. If the records of many customers disappear at the same time, authd suspects its own resolvers,
//     and waits (self_preservation.go).
//   - The leader stores little about customers' DNS. It goes through all domains in the order of their random IDs, and the time of
//     day determines its position. So a new leader continues at the same place, and only changes are written to the log
//     (dns_checks_walk.go).
//
// # Where things are
//
//   - leader.go is a term, and what others ask about it.
//   - steps.go takes the steps of keys, retired.go ends old ones, cookies.go renews the secret of
//     DNS cookies, reseal.go seals private keys under another key-encryption key.
//   - rotations.go carries rotations of many domains forward.
//   - propagation.go is the proof that all serving nodes answer with a change.
//   - dns_checks.go checks customers' DNS: dns_checks_walk.go all domains in turn, dns_checks_queue.go those
//     that wait for records or lost some. dns_checks_news.go tells good news from bad, dns_checks_second.go has another
//     node confirm bad news, and self_preservation.go holds back bad news of too many domains. dns_checks_ask.go answers what others
//     ask about DNS checks.
//   - parents.go asks what registrars hold of the platform zones, parents_down.go moves signing out of
//     one that resolvers do not find.
//   - secondaries.go tells secondaries of changes, and asks what they have. secondaries_join.go lets them into the NS records and out,
//     and delegated.go has the zones of customers who delegated.
//   - waits.go has all deadlines, and remembers what waits.
//   - webhooks.go sends events to webhooks, webhooks_endpoint.go says which one is next, and when.
//
// Read cluster next: it replicates what is proposed here. cluster/state says what is due, and why.
package leader
