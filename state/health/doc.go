// Package health turns what DNS checks saw into a domain's list of problems. Data flows one way:
//
//	Check → Health.Record → facts → Health.Assess → Problems → every view
//
// Read fact.go first, which says what is remembered about a record. Then record.go says when to
// believe a check, and assess.go which problems follow.
//
// The package is pure and replicated, so a changed rule needs a new storage version. Only the state
// machine holds a [Health], so no view can form its own verdict.
//
// An int64 time is cluster time, in Unix seconds. Waits for caches use [keys.Time] instead, because
// no cache ages when cluster time jumps.
//
// # Terms
//
//   - A subject is one thing that a check looks at, such as a record, a From name (a domain in the
//     From header), or the customer's name servers as a whole.
//   - A finding is what one check saw of one subject. Its result is [Good] if all answering servers
//     are correct, [Partial] if at least half are, and otherwise [Bad].
//   - A fact is the latest finding about a subject, with what we must remember of its past.
//   - An item is a subject with what authd knows without a check, such as whether its key signs.
//   - A slot is a name at which authd publishes one DKIM key after another. The customer leads
//     receivers there with a key record, which is a CNAME for one slot, or with NS records.
//   - A pasted key is a TXT record that the customer has in place of a key record. It holds one
//     key. Identifiers call it a copy.
//   - An import adds a domain that already sends mail. If its key is pasted at a selector for which
//     authd has no slot, the key gets an extra slot, to which no CNAME can ever lead.
//   - A domain is verified once a key record or NS record has proved that the customer owns it.
//   - The customer's name servers are silent if none of them answers.
//   - A check is blind if authd's queries are blocked, although receivers may get answers.
package health
