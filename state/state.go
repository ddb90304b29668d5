package state

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"

	"authd/api"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/internal/cow"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A State is an immutable version of all replicated data, at one Raft index. Successive versions
// share most of their memory, so keeping an old one is cheap, and taking a snapshot only copies
// this struct. It is safe for concurrent use. The zero State is not usable: start from [Empty].
//
// Its methods only read. To change anything, a rule needs the writer that fork returns.
type State struct{ *tables }

// A Result is the outcome of a command, which may be a rejection.
type Result struct {
	Rejection *apply.Rejection // nil on success
	// ID identifies the domain or rotation that the command concerned, if any.
	ID ID
	// Changed is false if the state already was as requested.
	Changed bool
	// FirstAppliedIndex is the Raft index at which the same idempotent request was first applied,
	// or 0 if the command was applied now.
	FirstAppliedIndex uint64
	// ETag is the ETag of the object after the command. It is 0 if there is none, or if
	// FirstAppliedIndex is set.
	ETag apply.ETag
}

// Empty returns the state before the first log entry.
func Empty() State { return State{&tables{storedVersion: MinStorageVersion}} }

// Index returns the Raft index of the last entry applied.
func (st State) Index() uint64 { return st.raftIndex }

// Version returns text that sorts after the version of every earlier state.
//
// The Raft index alone would not do: a recovery loses entries, and a cluster that is rebuilt from a
// backup starts anew. Nor would a counter of those, because one backup may be restored twice. Only
// the clock orders such clusters.
func (st State) Version() string { return fmt.Sprintf("%012d-%016d", st.rewoundAt, st.raftIndex) }

// Time returns the replicated time, which is the latest [Entry.At] applied, in Unix seconds.
func (st State) Time() int64 { return st.time }

// StorageVersion returns the storage version of st, which determines the releases that can read it.
func (st State) StorageVersion() StorageVersion { return st.storedVersion }

// IsRescheduling reports whether the due times of some domains have yet to be recomputed after a
// change of policy. The leader proposes [Reschedule] until it is false.
func (st State) IsRescheduling() bool { return len(st.rescheduleScans) > 0 }

// Domain returns the domain with the given ID.
func (st State) Domain(id ID) (*Domain, bool) {
	r, ok := st.domains.Get(id.tableKey())
	if !ok {
		return nil, false
	}
	return st.decodeDomain(r), true
}

// DomainsNamed returns the domains with the name n, in any state. Anyone can add claims, so it
// returns at most 256, and no decision may assume that the list is complete.
func (st State) DomainsNamed(n dnsdata.Name) []*Domain {
	return st.findDomains(st.indexes[indexByName].lookupN(n, maxDomainsPerName))
}

// OnceVerifiedDomainsNamed returns all domains with the name n that are not claims.
func (st State) OnceVerifiedDomainsNamed(n dnsdata.Name) []*Domain {
	return st.findDomains(st.indexes[indexOnceVerifiedByName].lookup(n))
}

// TenantDomainsNamed returns all domains of a tenant with the name n, in any state.
func (st State) TenantDomainsNamed(tenant string, n dnsdata.Name) []*Domain {
	ids := st.idsOfTenants(st.indexes[indexOnceVerifiedByName].lookup(n), TenantDomainFilter(tenant))
	ids = append(ids, st.incompleteDomainIDs(tenant, n.SortKey()+exactNameSep)...)
	slices.SortFunc(ids, compareIDs)
	return st.findDomains(slices.Compact(ids))
}

// idsOfTenants deletes from ids the domains whose tenants s does not allow.
func (st State) idsOfTenants(ids []ID, s DomainFilter) []ID {
	return slices.DeleteFunc(ids, func(id ID) bool {
		d, _ := st.domains.basicFields(id)
		return !s.AllowsTenant(d.Tenant)
	})
}

// findDomains returns the domains with the given IDs, skipping those that do not exist.
func (st State) findDomains(list []ID) []*Domain {
	out := make([]*Domain, 0, len(list))
	for _, id := range list {
		if d, ok := st.Domain(id); ok {
			out = append(out, d)
		}
	}
	return out
}

// Domains iterates over all domains in order of ID, starting at from.
func (st State) Domains(from ID) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		st.domains.Ascend(from.tableKey(), func(_ string, r storedDomain) bool { return yield(st.decodeDomain(r)) })
	}
}

// ScanChangedDomains calls visit for each domain that was added or changed since old, and for a few
// others. If st derives from old, its cost depends only on the number of changes.
func (st State) ScanChangedDomains(old State, visit func(*Domain)) {
	st.domains.scanChanged(&old.domains, func(_ string, r storedDomain) { visit(st.decodeDomain(r)) })
}

// DomainCount returns the number of domains.
func (st State) DomainCount() int { return st.domains.Len() }

// IsTombstoned reports whether id belonged to a domain that has been deleted.
func (st State) IsTombstoned(id ID) bool { return st.tombstones.ids.Has(id) }

// Accounts returns the tenants, access tokens and webhooks. The caller must not modify them.
func (st State) Accounts() *accounts.Accounts { return &st.accounts }

// Nodes returns the CA, joining nodes, down nodes and platform secrets. The caller must not
// modify them.
func (st State) Nodes() *nodes.Nodes { return &st.nodes }

// PlatformConfig returns the platform zones, name servers, secondaries and pools. The caller must
// not modify them.
func (st State) PlatformConfig() *platform.Config { return &st.platformConfig }

// WithoutSecrets returns a copy of st without the platform's secrets, for a cluster that cannot
// unseal them. The leader then generates new ones.
func (st State) WithoutSecrets() State {
	w := st.fork()
	w.nodes.RemoveAllSecrets()
	return w.State
}

// AuditLog returns the most recent events. The caller must not modify the log.
func (st State) AuditLog() *audit.Log { return &st.audit }

// ServedRRsets returns all RRsets that are served for d, including those from its pool.
func (st State) ServedRRsets(d *Domain) []dnsdata.RRset {
	pool, ok := st.platformConfig.Pool(d.Pool)
	if !ok {
		return nil // d belongs to another state
	}
	var zones []*zone.Platform
	for p := range st.platformConfig.AllZones() {
		zones = append(zones, p.Answers())
	}
	return zone.ServedRRsets(d.Answers, pool.Answers(), zones)
}

// WithRaftIndex returns a copy of st with the given Raft index. Raft assigns the index of a
// received snapshot, regardless of the one stored in it.
func (st State) WithRaftIndex(index uint64) State {
	w := st.fork()
	w.raftIndex = index
	return w.State
}

// RecoveryEpoch returns the number of times that the cluster has been recovered from a single node.
// The logs of nodes in different epochs have diverged.
func (st State) RecoveryEpoch() uint32 { return st.epoch }

// WithNextEpoch returns the state with which the next epoch begins at the given time. It advances
// the zones' serials by a large margin, because other nodes may have served changes that are now
// lost.
func (st State) WithNextEpoch(at int64) State {
	w := st.fork()
	w.epoch++
	w.rewoundAt = max(w.rewoundAt+1, at)
	w.accounts.AnnounceRestore()
	w.jumpSerials(max(at, w.time))
	return w.State
}

// tables holds the data of a State. It is never modified once Apply has returned it. Commands are
// applied to a fork, so readers, snapshots and dry runs need no lock.
type tables struct {
	raftIndex uint64
	clock
	// nonPlatformSettings holds the settings without the part that platformConfig stores.
	nonPlatformSettings Settings
	// epoch counts the recoveries of the cluster from a single node.
	epoch uint32
	// rewoundAt is the Unix time of the cluster's creation. Each restore or recovery increases it.
	rewoundAt     int64
	watermarks    Watermarks
	history       History
	storedVersion StorageVersion

	domains        domainTable
	indexes        [numIndexes]domainIndex // secondary indexes of domains
	domainCounts   domainCounts
	tombstones     tombstones
	keyCountsByKEK kekCounts
	// kekVersion is the version of the KEK under which private keys should be sealed.
	kekVersion uint16

	accounts       accounts.Accounts
	nodes          nodes.Nodes
	platformConfig platform.Config

	rotations rotationList
	// leaksCachedUntil is the latest [Domain.LeakCachedUntil] of all domains, including purged ones.
	leaksCachedUntil int64

	audit             audit.Log
	idempotentResults idempotencyCache // results of commands with an idempotency key

	// rescheduleScans lists the pools whose domains must be rescheduled after a change of policy,
	// oldest first.
	rescheduleScans []rescheduleScan
}

// fork returns a writer for a copy of st, which may be modified while st is being read.
func (st State) fork() *writer {
	n, o := *st.tables, new(cow.ForkID)
	n.domains.Table = st.domains.Fork(o)
	for i := range n.indexes {
		n.indexes[i].Table = st.indexes[i].Fork(o)
	}
	n.tombstones = st.tombstones.fork(o)
	n.accounts = st.accounts.Fork(o)
	n.platformConfig = st.platformConfig.Fork(o)
	n.audit = st.audit.Fork(o)
	n.idempotentResults = st.idempotentResults.fork(o)
	return &writer{State: State{&n}}
}

// truncatedSHA256 returns the first 16 bytes of the SHA-256 hash of text.
func truncatedSHA256(text string) [16]byte {
	sum := sha256.Sum256([]byte(text))
	return [16]byte(sum[:])
}

// timeIndexKey returns an index key that orders domains by time and then by ID.
func timeIndexKey(at int64, id ID) string {
	var b [24]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	copy(b[8:], id[:])
	return string(b[:])
}

// decodeDomain decodes r, which must be stored in st, and fills in the derived fields.
func (st State) decodeDomain(r storedDomain) *Domain {
	d := new(Domain)
	if err := st.decodeInto(d, r.encodedFields); err != nil {
		panic("decode in-memory domain: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	d.Answers = r.answers
	d.loadPublicKeys()
	return d
}

// These limits on the replicated data are far above practical needs and far below what would
// overload a node. The rejection of a command that exceeds one states the limit.
const (
	// MaxBatchCommands is the maximum number of commands in one log entry. At 50 µs each, an entry
	// is applied within 20 ms.
	MaxBatchCommands = 256
	// maxBatchBytes is the maximum size of an encoded log entry.
	maxBatchBytes = 4 << 20

	maxActorLen         = 128 // in bytes
	maxClientAddressLen = 64  // in bytes; enough for an address and port

	// maxCustomerNSRecords is the maximum number of NS records that a customer adds.
	maxCustomerNSRecords = 4

	maxDomains = 20_000_000
	// maxTombstones limits the IDs of deleted domains plus those of existing ones, which will
	// eventually be deleted. Each takes about 25 bytes.
	maxTombstones = 50_000_000
	// maxDomainsPerName limits the domains with the same name that are not claims. Only those who
	// have controlled the name can reach it.
	maxDomainsPerName = 256

	maxBrandLen = 20 // in bytes

	// MaxDomainRRsets and maxDomainRecordBytes limit the extra records of one domain. All are
	// rendered again whenever one changes.
	MaxDomainRRsets      = 1000
	maxDomainRecordBytes = 256 << 10

	// MaxStoredRotations limits the rotations that are stored. The limit for unfinished planned ones
	// leaves room for emergencies.
	MaxStoredRotations  = 64
	maxPlannedRotations = 16
	// MaxRotationDomainList limits the explicit list of domains in a rotation, which is stored at 16
	// bytes for each.
	MaxRotationDomainList = 5000

	// idempotencyTTL is how long the result of a request with an Idempotency-Key is cached, in
	// seconds. At most maxCachedResults are kept.
	idempotencyTTL   = 3600
	maxCachedResults = 200_000

	// maxDKIMRecordLen is the maximum length of a DKIM record, in bytes. A 4096-bit RSA key needs
	// 750.
	maxDKIMRecordLen = 2048
)

// These durations in the life cycle of a domain are in seconds.
const (
	// pendingDomainTimeout is how long a domain may wait for verification before it is deleted.
	pendingDomainTimeout = 14 * 24 * 3600
	// domainDeletionDelay is how long the bounce MX and SPF records are still served after a domain
	// is scheduled for deletion. Mail servers retry for five days, and DKIM2 signatures are valid
	// for 14.
	domainDeletionDelay = 16 * 24 * 3600
	// undoDeletionPeriod is how long an admin can restore a deleted domain without a new DNS check.
	// It equals the time between two routine checks.
	undoDeletionPeriod = 3600
)

// Settings holds the cluster-wide configuration on which all nodes must agree.
type Settings struct {
	// VerificationDisabled treats all customers' records as found. Only authd dev sets it.
	VerificationDisabled bool `cbor:"1,keyasint,omitempty"`
	// ClusterID identifies the cluster. It never changes once it is set.
	ClusterID string `cbor:"2,keyasint"`
	// Brand is the prefix of the record names that customers add, which keeps them distinct from
	// other senders' records. It defaults to the first label of the first platform zone.
	Brand string `cbor:"3,keyasint,omitempty"`

	// The embedded settings affect the platform zones, and are stored in [platform.Config].
	platform.Settings

	// AlwaysVerifyTenant names a tenant whose domains are verified despite VerificationDisabled. It
	// may be empty or VerifyAllTenants.
	AlwaysVerifyTenant string `cbor:"9,keyasint,omitempty"`
	// KeyTiming replaces [keys.DefaultTiming], unless it is zero. Only authd dev sets it.
	KeyTiming keys.Timing `cbor:"20,keyasint,omitzero"`
	// StorageVersionPinned keeps the leader from raising the storage version.
	StorageVersionPinned bool       `cbor:"4,keyasint,omitempty"`
	Appearance           Appearance `cbor:"5,keyasint,omitzero"`
}

// An Appearance is the branding of the pages that customers see. The fields are documented at
// api.Appearance, and the API validates their contents.
type Appearance struct {
	Name            string `cbor:"1,keyasint,omitempty"`
	Color           string `cbor:"2,keyasint,omitempty"`
	Logo            string `cbor:"3,keyasint,omitempty"`
	HomeURL         string `cbor:"4,keyasint,omitempty"`
	ReturnURL       string `cbor:"5,keyasint,omitempty"`
	HelpContact     string `cbor:"6,keyasint,omitempty"`
	Tagline         string `cbor:"7,keyasint,omitempty"`
	TaglineLanguage string `cbor:"8,keyasint,omitempty"`
	SetupBaseURL    string `cbor:"9,keyasint,omitempty"`
}

const (
	maxLogoSize   = 50_000 // in bytes; every page inlines the logo
	maxSettingLen = 1000   // in bytes, for all other text
)

// DomainConnectSecretName names the secret that signs Domain Connect URLs: an RSA key in PKCS #1.
const DomainConnectSecretName = "domain-connect"

// VerifyAllTenants is the AlwaysVerifyTenant of a cluster in which authd dev simulates the DNS of
// all customers.
const VerifyAllTenants = "*"

// RequiresVerification reports whether d must be verified by a check of the customer's DNS.
func (s Settings) RequiresVerification(d *Domain) bool {
	isNamed := s.AlwaysVerifyTenant != "" && d.Tenant == s.AlwaysVerifyTenant
	return !s.VerificationDisabled || s.AlwaysVerifyTenant == VerifyAllTenants || isNamed
}

// ETag returns the ETag of s.
func (s Settings) ETag() apply.ETag { return apply.HashETag(s) }

// Settings returns the cluster's settings.
func (st State) Settings() Settings {
	s := st.nonPlatformSettings
	s.Settings = st.platformConfig.Settings()
	return s
}

// Bootstrapped reports whether st includes the cluster's initial state. Until a joining node has
// received that, it has no tokens or domains. A bootstrapped cluster may also have no tokens,
// because root on a node needs none.
func (st State) Bootstrapped() bool { return st.nonPlatformSettings.ClusterID != "" }

// storeNonPlatformSettings stores s without the part that platform.Config holds.
func (w *writer) storeNonPlatformSettings(s Settings) {
	s.Settings = platform.Settings{}
	w.nonPlatformSettings = s
}

// SetSettings is the command that updates the cluster's settings. ClusterID can be set only once.
type SetSettings struct {
	Settings Settings `cbor:"1,keyasint"`
	// DomainConnectKey, if not nil, is a new private key, sealed as [DomainConnectSecretName].
	DomainConnectKey []byte `cbor:"2,keyasint,omitempty"`
}

func (SetSettings) Code() apply.Code { return 1 }

// setSettings validates and stores the cluster's settings.
func (w *writer) setSettings(c SetSettings) Result {
	old := w.Settings()
	s := c.Settings
	if r := apply.CheckDisplayText("cluster_id", s.ClusterID); r != nil {
		return rejected(r)
	}
	if old.ClusterID != "" && s.ClusterID != old.ClusterID {
		return rejected(apply.Conflict("cluster_id", "the cluster ID is %s and cannot be changed to %s",
			apply.Quote(old.ClusterID), apply.Quote(s.ClusterID)))
	}
	if s.Brand != "" && (!isValidLabel(s.Brand) || len(s.Brand) > maxBrandLen) {
		return rejected(apply.Invalid("brand_label",
			"%s must be a single label of at most %d letters, digits and hyphens", apply.Quote(s.Brand), maxBrandLen))
	}
	if s.KeyTiming != old.KeyTiming && w.domains.Len() > 0 {
		return rejected(apply.Conflict("", "the timing of keys cannot change while there are domains"))
	}
	fields := s.fields()
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if text := fields[name]; len(text) > maxSettingLen || apply.HasControlChars(text) {
			return rejected(apply.Invalid(name, "%s must be at most %d bytes long and contain no control characters",
				apply.Quote(text), maxSettingLen))
		}
	}
	if logo := s.Appearance.Logo; len(logo) > maxLogoSize || !apply.IsPrintableASCII(logo) {
		return rejected(apply.Invalid("logo", "the logo must be an ASCII data URL of at most %d bytes", maxLogoSize))
	}
	if s.DomainConnect.Provider == "" {
		w.nodes.RemoveSecret(DomainConnectSecretName)
	} else if c.DomainConnectKey != nil {
		key := nodes.Secret{Name: DomainConnectSecretName, Sealed: c.DomainConnectKey}
		if _, r := w.nodes.StoreSecret(key, true); r != nil {
			return rejected(r)
		}
	}
	s.Settings = s.Settings.WithDerivedDMARCPolicyName(old.Settings)
	if s == old {
		return resultUnchanged
	}
	if r := w.platformConfig.SetSettings(w, s.Settings); r != nil {
		return rejected(r)
	}
	w.storeNonPlatformSettings(s)
	if old.ClusterID == "" {
		w.rewoundAt = w.time // This cluster may replace one of which nothing is left.
	}
	checksSameDomains := s.VerificationDisabled == old.VerificationDisabled &&
		s.AlwaysVerifyTenant == old.AlwaysVerifyTenant
	if !checksSameDomains && w.domains.Len() > 0 {
		w.queueReschedule(rescheduleAllPools)
	}
	w.Audit(api.ObjectSettings, "", old.fields(), fields)
	return resultChanged
}

func (s Settings) fields() apply.Fields {
	logo := "" // the audit log has room only for a hash
	if s.Appearance.Logo != "" {
		logo = fmt.Sprintf("image %.4x", sha256.Sum256([]byte(s.Appearance.Logo)))
	}
	return apply.Fields{
		"verification_disabled":   strconv.FormatBool(s.VerificationDisabled),
		"brand_label":             s.Brand,
		"hidden_primaries":        strconv.FormatBool(s.HideNodesBehindSecondaries),
		"dmarc_report_host":       s.DMARCReportHost.Host(),
		"acme_directory":          s.ACMEDirectoryURL,
		"domain_connect_provider": s.DomainConnect.Provider,
		"storage_version_pinned":  strconv.FormatBool(s.StorageVersionPinned),
		"logo":                    logo,
		"name":                    s.Appearance.Name,
		"color":                   s.Appearance.Color,
		"home_url":                s.Appearance.HomeURL,
		"return_url":              s.Appearance.ReturnURL,
		"help_contact":            s.Appearance.HelpContact,
		"tagline":                 s.Appearance.Tagline,
		"tagline_language":        s.Appearance.TaglineLanguage,
		"setup_base_url":          s.Appearance.SetupBaseURL,
	}
}

// TenantPool returns the ID of the pool for a tenant's new domains. The tenant need not exist.
func (st State) TenantPool(tenant string) string {
	if t, ok := st.Accounts().Tenant(tenant); ok {
		return homePool(t)
	}
	return platform.DefaultPool
}

// ChoosePool returns the pool with the given ID if a token with the given role may place tenant,
// or one of its domains, there. An admin may choose any pool, the application any open pool
// unless the tenant is in a closed one, and every caller the tenant's pool.
// Only an admin learns whether a rejected pool exists.
//
// An attacker who could move a domain into a pool with their own address would pass DMARC for it.
func (st State) ChoosePool(id, tenant string, role accounts.Role) (*platform.Pool, *apply.Rejection) {
	pool, ok := st.PlatformConfig().Pool(id)
	isOpenToRole := ok && pool.Open && role == accounts.RoleApp && !st.isInClosedPool(tenant)
	switch {
	case ok && (role == accounts.RoleAdmin || isOpenToRole || id == st.TenantPool(tenant)):
		return pool, nil
	case role == accounts.RoleAdmin:
		return nil, apply.Invalid("pool", "no pool %s: add it first", apply.Quote(id))
	}
	return nil, apply.Invalid("pool",
		"there is no pool %s that this token can choose for tenant %s: omit the pool, "+
			"or ask an admin to place the tenant in it", apply.Quote(id), apply.Quote(tenant))
}

// isInClosedPool reports whether an admin has placed tenant in a closed pool.
func (st State) isInClosedPool(tenant string) bool {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return false
	}
	p, ok := st.PlatformConfig().Pool(t.Pool)
	return ok && !p.Open
}

// choosePool calls [State.ChoosePool] for the actor of the current entry.
func (w *writer) choosePool(id, tenant string) (*platform.Pool, *apply.Rejection) {
	return w.ChoosePool(id, tenant, w.actorRole())
}

func (w *writer) addTenant(c accounts.AddTenant) Result {
	if c.Pool != "" {
		if _, r := w.choosePool(c.Pool, c.ID); r != nil {
			return rejected(r)
		}
	}
	return newResult(w.accounts.AddTenant(w, c))
}

func (w *writer) patchTenant(c accounts.PatchTenant) Result {
	if c.Pool != nil && *c.Pool != "" {
		if _, r := w.choosePool(*c.Pool, c.ID); r != nil {
			return rejected(r)
		}
	}
	if c.Pool != nil && *c.Pool == "" && w.isInClosedPool(c.ID) && !w.actorIsAdminOrNode() {
		return rejected(apply.Forbidden("pool", "only an admin can take tenant %s out of its closed pool", c.ID))
	}
	changed, r := w.accounts.PatchTenant(w, c)
	if changed && c.Suspended != nil {
		w.reassess(w.domainIDsOfTenant(c.ID, maxReassessedAtOnce+1))
	}
	return Result{Changed: changed, Rejection: r}
}

// removePool rejects a pool that a tenant still names, because the tenant could otherwise use a
// later pool with the same ID.
func (w *writer) removePool(c platform.RemovePool) Result {
	for t := range w.accounts.Tenants("") {
		if t.Pool != "" && t.Pool == c.ID {
			return rejected(apply.Conflict("pool",
				"pool %s cannot be deleted while it is the pool of tenant %s. Run: authd tenant set %s --pool OTHER",
				c.ID, t.ID, t.ID))
		}
	}
	return newResult(w.platformConfig.RemovePool(w, c))
}

func (w *writer) deleteTenant(c accounts.DeleteTenant) Result {
	if c.ID != "" && w.isPlatformTenant(c.ID) {
		const format = "tenant %s owns the domain of a pool's fallback address or second signature: " +
			"change the pool first"
		return rejected(apply.Conflict("tenant", format, c.ID))
	}
	var claims []ID
	for d := range w.DomainsOfTenant(c.ID, ID{}) {
		if !d.isDisposable() {
			claims = nil // The command is rejected below.
			break
		}
		claims = append(claims, d.ID)
	}
	for _, d := range w.findDomains(claims) {
		w.purgeDomain(d)
	}
	return newResult(w.accounts.DeleteTenant(w, c))
}
