// Package dnscheck observes a customer's DNS. [Check] reports one finding for each required record,
// one for each From name, one for their DMARC policy and one for the name servers, with advice for
// whatever is wrong.
//
// The package forms no verdict about a domain. The leader stores what it saw, and package
// state/health derives the domain's problems. Package dnsprobe sends the queries, and
// package i18n has the text of the advice.
//
// The scenarios in testdata/customers show real customer mistakes and how authd responds.
//
// # Decisions
//
//   - A record is classified by what it resolves to, not by its text. A chain of the customer's own
//     aliases therefore counts as found. So does a pasted key, which is reported as one.
//   - Every full check starts at the top-level domain's referral, so a resolver's outdated cache or
//     internal view cannot decide it. If that domain is silent too, the fault is the operator's.
//   - authd's own answer never proves a delegation. It is recognized by its content, because a
//     customer can lead queries to authd or a secondary under any name and address.
//   - Customers are never told to delete a record that authd did not ask for. An attacker can add
//     a domain and choose the names on which its owner's mail or website depends. If a name is in
//     use, the customer is told to ask for a different one. But a name that authd has generated
//     has no other use, so the customer is told to replace whatever stands there.
package dnscheck
