// Package leader runs the cluster's background jobs. It performs the key life cycle steps that are
// due, advances bulk rotations, checks the DNS of customers and the delegations of platform zones,
// monitors secondaries, delivers webhooks and renews the public certificate.
//
// The jobs run only on the Raft leader. The node calls [Leader.Lead] with a context that ends with
// its term, and everything held in memory ends with it. The next leader resumes from the replicated
// state.
//
// The package does not decide what is allowed. Package state determines what is due, and chooses
// each step when the command is applied. Steps are timed by cluster time ([cluster.Node.Now]).
//
// # Decisions
//
//   - A DNS check is committed only if it changes the domain, and the state machine decides when a
//     failure counts. The leader only limits how many failures are confirmed in an hour, in case the
//     fault is its own, and how many log entries one domain can cause.
//   - The time of a domain's last check is not replicated. A new leader derives the next one from the
//     domain's problems and its random ID.
//
// # Where to start
//
// Read [Leader], [Config] and the type term first. Each job has an unexported type:
//
//   - keyJob advances the domains whose keys are due, and supplies fresh keys.
//   - watermarkJob records how far the name servers have followed the log.
//   - revocationJob records when all name servers have dropped the keys of an emergency.
//   - dnsChecker checks customers' records. Its checkSchedule decides whose turn it is.
//   - parentChecker compares each platform zone with its delegation in the parent zone, and moves
//     signing away from a zone that resolvers cannot resolve.
//   - secondaryMonitor notifies secondaries, polls their serials, and adds them to the NS records
//     or removes them.
//   - withdrawalJob withdraws the addresses of the nodes that fail, and returns them.
//   - webhookDispatcher delivers events to webhooks.
//   - certRenewer obtains the public certificate.
//
// Read package cluster next, which replicates the commands proposed here.
package leader
