// Package state is authd's replicated state machine. It holds the data that all nodes share, and
// applies commands to it: platform zones, name servers, pools, tenants, domains with their keys,
// access tokens and settings. It does no I/O and knows nothing of Raft; package cluster proposes
// the commands and publishes the results.
//
// A [State] is one immutable version of the data. [State.Apply] returns a new version that shares
// most of its memory with the old one, so callers must not modify anything that they obtain from a
// State. [State.Publish] copies the changes to the [zone.Index] that DNS queries read, which can
// also be rebuilt from a State at any time. Read [State], [Domain] and [Entry] first.
//
// # Determinism
//
//  1. Apply depends only on the state and the command. It uses no clock, randomness, disk or
//     network. A test in internal/archtest enforces that.
//  2. Times, new keys and random IDs are chosen before a command is proposed, and are part of it.
//  3. A rejection is an ordinary result, and is identical on all nodes.
//  4. Command codes are never changed or reused.
//
// During an upgrade, nodes of two releases apply the same commands, so a command that one release
// accepts must be accepted by the next. New validation of user input therefore belongs in the API,
// which runs before the proposal. New commands, fields and behavior must be conditional on the
// [StorageVersion].
//
// The package starts goroutines only to read a snapshot and to reconcile the keys of a backup on
// all CPUs. It waits for them before returning.
//
// # Design decisions
//
//   - The first key of a delegated domain waits for the secondaries that transfer its zone. A
//     secondary may still have another tenant's version of the zone, or only the parent zone. It
//     would then deny the key, and resolvers would cache that.
//   - Existing CNAMEs can stay. A platform may have 100,000 customers whose CNAMEs point to its old
//     names. An admin can bind each such name to one domain, and authd serves it. No other domain
//     ever gets the name.
//   - The customer's DNS determines a domain's signing scope. A domain signs for its own name and
//     all names below it. It also signs for the names above it, up to the apex of the DNS zone that
//     holds its records, but never for sibling names. A mail server states which tenant is sending,
//     so that an attacker's mail cannot get a customer's signature. See [State.SigningDomainFor].
//   - Ownership of names is decided when a command is applied, because concurrent requests are
//     ordered only there.
//   - A [BulkRotation] is a cursor, not a list. It visits the domains in order of ID, and each
//     domain's keys show its outcome, so a new leader can simply continue.
//   - A mail vendor's last report stays valid until its next one. Nodes forget a mail server that
//     has been inactive for a day, but a vendor keeps its keys indefinitely. Each domain's status
//     and keys at each [Vendor] are therefore replicated.
//   - A snapshot contains the rendered answers. Rendering a million domains takes over 30 seconds,
//     and copying their answers takes two or three.
//   - Only the totals of DMARC reports are stored; see [DMARCTotals]. A report is accepted for only
//     five days, so a domain needs to remember few reports to avoid counting one twice. Anyone can
//     send an authenticated report, so totals never cause a key change, and only a few large
//     receivers cause events. A domain has one bit for each of them. The node that reads a report
//     authenticates its sender before decompressing it, and decides which receivers are large and
//     how many failures are too many. A release can therefore change those rules without a new
//     storage version.
//
// # Organization
//
//   - Subpackages hold the parts that do not depend on domains: accounts (tenants, tokens,
//     webhooks), nodes (the CA, invitations, secrets), platform (zones, name servers, secondaries,
//     pools) and audit (recent events). Package apply has their shared helpers, and package cow the
//     copy-on-write containers.
//   - Each [Command] is listed in the table in commands.go and applied by a method of the same
//     name, most of them in apply_*.go. [EncodeBatch] defines the log format. [Condition] and
//     [Idempotency] make concurrent and repeated writes safe.
//   - A [Grant] is anything that lets its holder send as a domain. [CompromisedToken] selects the
//     grants of a compromised token.
//   - [Domain.CustomerRecords] lists the records that a customer must add, and [RecordDNSCheck]
//     stores which of them were found.
//   - [State.DueTasksAfter] is the queue of scheduled key steps.
//   - [State.WriteSnapshot] and [LoadSnapshot] save and load a state, [Restore] replaces it with a
//     backup, and nodes compare [State.Checksum] to detect divergence.
package state
