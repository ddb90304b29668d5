// Package state holds all data that the nodes share, and applies commands to them: platform zones,
// name servers, pools, tenants, domains with their keys, access tokens and settings.
//
// All data at one moment are a Machine. It never changes: a command makes a new one, which shares
// most of its memory with the old. So anything that you get from a machine is READ-ONLY. Publish
// carries the changes to the zone.Tree that queries read. The tree can be built again from the
// machine at any time.
//
// # Four laws
//
//  1. Apply depends on the machine and the command, and on nothing else: no clock, no randomness,
//     no disk, no network. internal/archtest/rules_test.go checks that.
//  2. What needs the outside, such as the time, new keys or random IDs, is chosen before, and
//     travels in the command.
//  3. A refusal is a result, and is the same on all nodes.
//  4. Codes of commands are never changed or used again.
//
// While a cluster is upgraded, nodes of two releases apply the same commands. So a command that one
// release accepts must be accepted by the next. A new rule for people's input belongs in the API,
// which checks before it proposes. A rule that the machine needs asks for the storage version, and so
// do new commands and new fields (storage_version.go, storage_version_needs.go).
//
// Goroutines are started in two cases only, to use all processors: to read a snapshot, and to take
// over its keys. The package waits for them.
//
// # Decisions
//
//   - The first key of a delegated domain waits for secondaries that copy its zone. Such a server may still have another tenant's
//     version of the zone, or only the zone above. Then it answers that the key does not exist, and resolvers cache that
//     (catalog.go).
//   - Existing CNAMEs can stay. A platform may have 100,000 customers whose CNAMEs point to its old names. An admin can bind each
//     of these names to one domain, and authd serves it. No other domain ever gets the name.
//   - The customer's DNS says who signs for whom. A domain signs for its own name and all names below it. It also signs for names
//     above it, up to the top of the DNS zone that has its records. It never signs for names beside it. A mail server says which
//     tenant is sending, because a stranger's mail must not get a customer's signature (signer.go, internal/dnscheck/reach.go).
//   - Ownership is decided where commands are applied. Only there do two simultaneous requests have an order (apply_ownership.go).
//   - A rotation of many domains is a position, not a list. It goes through the domains by ID, and each domain's keys show what
//     happened to it. So a new leader continues without asking (rotation.go).
//   - A vendor's last answer counts until it gives another. Nodes forget a mail server that is silent for a day, but a vendor
//     keeps its keys permanently. So the state of each domain at each vendor is replicated, with the keys that the vendor has
//     (vendor.go).
//   - A snapshot contains the finished answers. Building them again for a million domains takes over 30 seconds. Copying them
//     takes two or three (snapshot.go).
//   - authd stores only totals from receivers' reports. For each domain and key, it keeps how many messages passed and failed, but
//     not the reports. A report counts only for five days. So a domain has to remember few reports, and still none counts twice
//     (mail.go). Anybody can send a report with a valid signature, so a total never changes a key. authd reads a report only after
//     its sender is proven, because a few bytes can unpack to gigabytes. Only a few large receivers cause events. Each
//     domain has a bit for each of them, so it takes only two bytes to know where its mail passed before (mail_receivers.go). The
//     node that reads the report decides who is a large receiver, and how many failures are too many
//     (internal/apiserver/reports/judge.go). So a release can change these rules without a new storage version.
//
// # Where things are
//
//   - The machine: machine.go is what readers ask, and tables.go what it is of, in tables of package fork.
//     model.go has the objects, and limits.go their bounds. record.go has the one list of a domain's fields, and
//     codec.go writes and reads it.
//   - Subjects with a package of their own: accounts (tenants, access tokens, webhooks), nodes (the CA, invitations, secrets),
//     zones (platform zones, name servers, secondaries, pools) and audit (the last events). The machine has their values, and
//     commands.go calls their rules. tell.go answers what these ask.
//   - Subjects that a reader finds in one file: settings.go, rotation.go (rotations of many domains), index.go (how domains are found)
//     and keyindex.go.
//   - Commands: command.go pins their codes, encode.go is their form in the log.
//   - Apply: apply.go begins and ends each command, and names the subjects,
//     and apply_*.go have their rules. Package rule has what all of them need. idempotency.go has what was done before;
//     condition.go which version of an object a writer must have seen;
//     signer.go says whose keys sign.
//   - Authorization: actor.go identifies the actor of a command, grants.go decides who can send as a
//     domain, and stolen_token.go selects the grants of a compromised token.
//   - Events: event_data.go says what each command did.
//   - Rendering: plan.go turns a domain into a zone.Plan, publish.go takes the
//     branches to the tree, customer.go is what a customer must add, shown.go what
//     a change can be seen by.
//   - Lists and counts of domains: lists.go, due.go (what is due when), pending.go, tally.go.
//   - Snapshots: snapshot.go and snapshot_*.go; restore.go is how a backup takes a machine's
//     place; sum.go is what nodes compare.
//
// Read cluster next: it stamps, proposes and publishes.
package state
