// Package leader runs the cluster's background jobs. It performs the key life cycle steps that are
// due, advances bulk rotations, checks the DNS of customers and the delegations of platform zones,
// monitors secondaries, delivers webhooks and renews the public certificate.
//
// The jobs run only on the Raft leader. The node calls [Leader.Lead] with a context that ends with
// its term, and everything held in memory ends with it. The next leader resumes from the replicated
// state.
//
// The package does not decide what is allowed. Package state determines what is due, and chooses
// each step when the command is applied. Steps are timed by cluster time ([cluster.Node.Now]), the
// clock on which all nodes agree.
//
// # Where to start
//
// Read [Leader.Lead] first, which starts the jobs. They share only a [job.Term]. Three kinds of
// work have packages of their own, which do not import each other:
//
//   - Package checks decides when each customer's DNS is checked, and commits the results.
//   - Package nameservers compares the platform zones with their parent zones, and keeps the
//     secondaries up to date.
//   - Package webhook delivers events.
//
// The other jobs are unexported types of this package:
//
//   - keyJob advances the domains whose keys are due, and supplies fresh keys.
//   - watermarkJob records how far the name servers have followed the log.
//   - revocationJob records when all name servers have dropped the keys of an emergency.
//   - secretJob creates the platform's secrets, and encrypts keys under a new key-encryption key.
//   - withdrawalJob takes the addresses of failed nodes out of DNS, and puts them back.
//   - certRenewer obtains the public certificate.
//
// Read package cluster next, which replicates the commands proposed here.
package leader
