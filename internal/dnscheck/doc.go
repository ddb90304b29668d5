// Package dnscheck checks a customer's DNS for the records that a domain needs. A check determines
// whether each required record resolves to authd, whether the records prove that the customer
// authorized the domain's tenant, and what the customer must change otherwise.
//
// The package only observes. The leader checks all domains periodically (internal/leader), and the
// API checks one on request. Both propose [Report.Command] if it would change the state. Package
// internal/dnsprobe sends the queries, and cluster/state decides the consequences.
//
// Start with [CheckFull] and its [Report]. The entry points are:
//
//   - [CheckFull] classifies every record at every name server, diagnoses misconfigurations,
//     determines the highest name that the domain may sign for, and looks for other obstacles to
//     mail delivery. The text of its advice is in package i18n.
//   - [CheckQuick] and [CheckInitial] are cheaper checks for unchanged and for new domains.
//   - [Preflight] inspects a name before it is added, and recognizes common DNS providers
//     ([Provider]).
//   - [CheckAlignment] finds the DMARC policy for one From domain.
//   - [FindPublishedIDs] recovers domain IDs from a customer's DNS after a total loss of data.
//
// The scenarios in testdata/customers show real customer mistakes and how authd responds.
//
// # Decisions
//
//   - A record is classified by what it resolves to, not by its text. A chain of the customer's own
//     aliases therefore counts as found. So does a TXT copy of a key, but only for a domain that
//     was verified or imported: a copy keeps ownership, and never establishes it.
//   - Customers are never told to delete a record that authd did not ask for. An attacker can claim
//     a domain and choose the names on which its owner's mail or website depends. If a name is in
//     use at the first check, the domain therefore gets a different one.
package dnscheck
