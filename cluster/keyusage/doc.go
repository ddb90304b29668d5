// Package keyusage tracks which DKIM keys are in use: which signers (mail servers) have fetched a
// private key, and when. A retired key is revoked only when no signer can still be using it, so the
// package may overstate usage but never understates it.
//
// Each node has a [Tracker], which records the node's own observations in a file next to its log.
// To report on a key, a node queries all serving nodes. The result names any node that did not
// reply or has lost data, and unknown usage counts as use.
//
// Start with [Tracker] and [Signer]. [Tracker.DomainKeyReports] reports on keys, [Tracker.Signers]
// on signers, [Tracker.RotationSigners] on the keys that a bulk rotation replaces, and
// [Tracker.SignatureCounts] on the signatures that nodes created for signers without keys.
//
// The package does not decide when a key is revoked. Package keys does, and internal/leader
// proposes the step.
package keyusage
