// Package state is authd's replicated state machine. It holds the data that all nodes share:
// customers' domains with their DKIM keys, the tenants that own them, the platform's own zones, and
// the cluster's settings. It does no I/O and knows nothing of Raft; package [authd/cluster] orders
// the commands, applies them here, and publishes the results.
//
// # Files
//
// Start with state.go and domain.go, which define the data. The other names begin with a subject:
//
//   - write: the path that every command takes. It begins in write.go, and write_commands.go lists
//     all commands.
//   - domain and key: the commands that change a domain or its keys, each beside the data that it
//     concerns. Those for tenants and settings are in tenant.go and settings.go.
//   - query: questions that no command asks. Most belong to the views [Sending], [KeyStatus],
//     [Lists] and [Transfers].
//   - store: snapshots, restores, checksums and the versions of the stored form.
//
// # Which code is replicated
//
// Code is replicated if a node runs it to apply a command, or to save or load a snapshot. Two
// releases must agree on what such code accepts and stores, so a change to either needs the next
// [StorageVersion]. In this package, the name of the file tells:
//
//   - A file whose name begins with "query" is not replicated. A test keeps all other files from
//     using anything that it declares. Put a new question there.
//   - Treat every other file as replicated, even a function that only reads: a command asks
//     [State.Exposure], for example. The exceptions stay beside their data. They are mostly
//     accessors, constructors, and the code that copies answers to the DNS index.
//
// Elsewhere, file names do not tell. The subpackages mix rules with questions, so treat them as
// replicated. Commands also use parts of these packages:
//
//   - [keys], for the life cycle of a key, its timing, its selector and its record;
//   - [zone], to render, check and read the stored answers;
//   - [authd/zone/dnsdata] and [authd/internal/mailauth], for names and records;
//   - [authd/api], for the events in the audit log.
//
// Before you change something there, look at its callers. Tests replay the logs of the last
// release, but they notice a change only if those logs have a case for it.
//
// # States and commands
//
// A [State] is one immutable version of the data, starting from [Empty]. The only way to change the
// data is a [Command], such as [AddDomain] or [StartRotation], wrapped in an [Entry] that says who
// proposed it and when. [State.Apply] returns the next version, a [Result] for each command, and an
// [AnswersDelta] that lists the DNS answers that changed. [State.PublishChangesToIndex] copies
// those to the [zone.Index] that queries read.
//
// A rejected command changes nothing, and its Result says why. An entry's [Precondition] guards
// against concurrent writes, and its [Idempotency] against repeated ones.
//
// Versions share most of their memory, so callers must not modify anything that they obtain from a
// State. In return, reading needs no lock, and a dry run is an Apply whose result is discarded.
//
// # Domains and keys
//
// A [Domain] is a name from which a customer sends mail. Look one up with [State.Domain] or
// [State.TenantDomainsNamed]. Its life has four parts:
//
//   - Setup. [AddDomain] creates it, and [State.RequiredRecords] lists the records that the
//     customer must add. [RecordDNSCheck] stores which of them were found, which determines the
//     [DomainState] and [Domain.Problems].
//   - Signing. [Sending.ChooseDomain] chooses the domain whose key signs a [DomainFilter]'s mail.
//     [Sending.Decide] tells an application whether to send or defer it.
//   - Rotation. Package [keys] defines the life cycle of a key. [State.Tasks] lists the domains
//     that have a step due, and the leader proposes an [AdvanceDomain] for each. [RequestRotation]
//     makes the keys of one domain due, and a [Rotation] those of all domains in a scope.
//   - Deletion. [DeleteDomain] normally only schedules it, and [RestoreDomain] cancels that.
//
// # The write path
//
// Each command has a row in the table in write_commands.go, with its rule and its target. The
// target says which tenant the command affects, so suspensions and preconditions are checked before
// the rule runs. A rule may write before it validates, because the [Applier] discards what a
// rejected command wrote.
//
// The receiver of a method says what it may touch, which a test enforces:
//
//   - A [Domain] touches its own fields.
//   - A [State] reads everything, and writes nothing.
//   - A writer changes its fork of a state. It changes a domain with editDomain, which updates the
//     answers, problems, due times, indexes and counters that follow from the edit.
//
// # Other data
//
// Subpackages hold the data that does not depend on domains, and define the commands that change
// it:
//
//   - [State.Accounts] returns the tenants, access tokens and webhooks.
//   - [State.PlatformConfig] returns the platform zones, name servers, secondaries and pools.
//   - [State.Nodes] returns the cluster's CA, joining nodes and secrets.
//   - [State.AuditLog] returns the recent events, which commands emit.
//
// Package [authd/state/apply] has their shared helpers, [authd/state/internal/cow] the
// copy-on-write containers, and [authd/state/internal/codec] the binary form of a domain. Package
// [authd/state/health] derives a domain's problems.
//
// # Storage
//
// [EncodeBatch] and [DecodeBatch] define the format of the Raft log. [State.WriteSnapshot] and
// [LoadTrustedSnapshot] save and load a state, and [State.ForNewCluster] rebuilds from a backup.
// Nodes compare [State.Checksum] to detect that their data differs.
//
// # Determinism
//
//  1. Apply depends only on the state and the command. It uses no clock, randomness, disk or
//     network. A test enforces that.
//  2. Times, new keys and random IDs are chosen before a command is proposed, and are part of it.
//  3. A rejection is an ordinary result, and all nodes reject the same commands. Its wording is not
//     stored, so a release may change it.
//  4. Command codes are never changed or reused.
//
// During an upgrade, nodes of two releases apply the same commands. Once a release has pinned the
// [StorageVersion], a command that it accepts must therefore be accepted by the next. New
// validation of user input then belongs in the API, which runs before the proposal, and new
// commands, fields and behavior must be conditional on the next version.
//
// The package starts goroutines only to read a snapshot on all CPUs, and waits for them.
//
// # Design decisions
//
//   - The first key of a delegated domain waits for the secondaries that transfer its zone. A
//     secondary may still have another tenant's version of the zone, or only the parent zone. It
//     would then deny the key, and resolvers would cache that.
//   - Existing CNAMEs can stay. A platform may have 100,000 customers whose CNAMEs point to its old
//     names. An admin can bind each such name to one domain, and authd serves it. No other domain
//     ever gets the name.
//   - The customer's DNS determines a domain's signing scope. It has the names below the domain, and
//     those above it up to the apex of the DNS zone that holds its records. The domain signs for its
//     own name, and for the names in that scope that it lists, also through a wildcard. A mail
//     server states which tenant is sending, so that an attacker's mail cannot get a customer's
//     signature. See [Sending.ChooseDomain].
//   - Ownership of names is decided when a command is applied, because concurrent requests are
//     ordered only there.
//   - A snapshot contains the rendered answers. Rendering a million domains takes over 30 seconds,
//     and copying their answers takes two or three.
//   - Only the totals of DMARC reports are stored; see [DMARCTotals]. A report is accepted for only
//     five days, so a domain needs to remember few reports to avoid counting one twice. Anyone can
//     send an authenticated report, so totals never cause a key change, and only a few large
//     receivers cause events. A domain has one bit for each of them. The node that reads a report
//     authenticates its sender before decompressing it, and decides which receivers are large and
//     how many failures are too many. A release can therefore change those rules without a new
//     storage version.
package state
