// Package leader runs the cluster's background jobs. It performs the key life cycle steps that are
// due, advances bulk rotations, checks the DNS of customers and the delegations of platform zones,
// monitors secondaries, delivers webhooks and renews the public certificate.
//
// The jobs run only on the Raft leader. The node calls [Leader.Lead] with a context that ends with
// its term, and everything held in memory ends with it. The next leader resumes from the replicated
// state.
//
// The package does not decide what is allowed. Package state determines what is due, and validates
// each step again when it is applied. Steps are timed by cluster time ([cluster.Node.Now]), and no
// key signs until all serving nodes have been seen to serve its record.
//
// # Decisions
//
//   - A record that is found counts at once, whichever node finds it. A missing record counts only
//     after another node has confirmed it ten minutes later, because a false alarm could stop a
//     customer's mail. If the records of many customers disappear at the same time, the leader
//     suspects its own resolvers and waits.
//   - The leader stores little about customers' DNS. It scans all domains in the order of their
//     random IDs, and the time of day determines the position of the scan. A new leader therefore
//     continues at the same position, and only changes are written to the Raft log.
//
// # Where to start
//
// Read [Leader], [Config] and the type term first. Each job has an unexported type:
//
//   - rotator proposes key steps, advances bulk rotations, renews secrets, and reseals private keys
//     under a new key-encryption key.
//   - propagationChecker verifies that all serving nodes and secondaries serve a new record.
//   - revokedKeyMonitor finds mail servers that may still sign with revoked keys.
//   - dnsChecker checks customers' records. Its dnsCheckScheduler queues the domains that need
//     attention, and its domainScanner covers the rest.
//   - parentChecker compares each platform zone with its delegation in the parent zone, and moves
//     signing away from a zone that resolvers cannot resolve.
//   - secondaryMonitor notifies secondaries, polls their serials, and adds them to the NS records
//     or removes them.
//   - webhookDispatcher delivers events to webhooks.
//   - certRenewer obtains the public certificate.
//
// The function defaultWaitPolicies lists the timeouts of all waits for something outside the
// cluster. Read package cluster next, which replicates the commands proposed here.
package leader
