// Package checks decides when the leader checks each customer's DNS, and which results reach the log.
// It sends no queries itself: package internal/dnscheck does that. Start with [Checker].
//
// A check can stop a domain's mail, but it may have met only a brief fault. So if shop.example
// deletes a working record, the first scheduled check stores an unconfirmed failure. Another check
// confirms it, at least five minutes later. The state machine applies that rule. The leader adds
// limits, in case its own network is at fault or a domain's answers keep changing.
//
//   - A scheduled check waits for its turn in one of four queues, called lanes. A requested check,
//     as from the setup page's button, bypasses the lanes. Its result counts at once: it needs no
//     second check to confirm it.
//   - A quick check asks only one name server for each record, and stores nothing. If the answers
//     differ from the state, it becomes a full check.
//   - A check is blind if the leader gets no answers, although receivers may. It says nothing about
//     the records. Either the leader is firewalled, and reaches no name server, or the customer's
//     provider blocks it.
//
// Anyone can add a pending domain for any name, so pending domains must not be able to use up the
// capacity that verified domains need.
//
// Two things are kept out of the log, so that working domains cause no writes. The leader commits a
// check only if it changes the domain. And it does not store the time of a domain's last check: a new
// leader derives the next one from the domain's problems and its random ID.
package checks
