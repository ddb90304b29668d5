package accounts

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strconv"

	"authd/api"
	"authd/state/apply"
	"authd/state/internal/cow"
)

// A Role determines what an access token may do.
type Role string

// Values of [Role].
const (
	RoleAdmin    Role = "admin"
	RoleApp      Role = "app"       // manages tenants and their domains
	RoleStaff    Role = "staff"     // reads all but secrets, verifies domains and adds setup links
	RoleSigner   Role = "signer"    // uses private keys
	RoleBackup   Role = "backup"    // saves backups
	RoleTLSProxy Role = "tls_proxy" // asks which names may get certificates
	RoleMetrics  Role = "metrics"   // reads metrics
)

// An AccessToken is an API credential. Only a hash of its secret is stored.
type AccessToken struct {
	ID             string         `cbor:"1,keyasint"`
	Hash           [32]byte       `cbor:"2,keyasint"` // SHA-256 of the whole token text
	Role           Role           `cbor:"3,keyasint"`
	AllowedSubnets []netip.Prefix `cbor:"4,keyasint"` // allowed client networks; empty allows all
	ExpiresAt      int64          `cbor:"5,keyasint"` // in Unix seconds; 0 means never
	CreatedAt      int64          `cbor:"6,keyasint"`
	Note           string         `cbor:"7,keyasint"`
	// Tenant limits a signer token to the domains of one tenant. If it is empty, there is no limit.
	Tenant string `cbor:"8,keyasint,omitempty"`
	// SignerEnforcesFromDomains records the operator's assurance that the mail servers with this
	// token restrict each tenant to the From: domains that authd lists for it.
	SignerEnforcesFromDomains bool `cbor:"10,keyasint,omitempty"`
	// RemoteSigningOnly denies private keys to the mail servers with this token. Nodes sign for
	// them instead.
	RemoteSigningOnly bool `cbor:"11,keyasint,omitempty"`
	// MaxSignaturesPerMinute limits remote signing for this token on each node. Zero means no
	// limit.
	MaxSignaturesPerMinute uint32 `cbor:"12,keyasint,omitempty"`

	// Polls is set once a mail server of the platform has used the token to wait for changes, as an
	// agent does. From then on, its silence means that mail has stopped.
	Polls bool `cbor:"17,keyasint,omitempty"`

	// These fields are unused. They stay because the commands of storage version 4 declare them.
	OldPools     []string `cbor:"9,keyasint,omitempty"`
	OldTracked   bool     `cbor:"13,keyasint,omitempty"`
	OldSigner    string   `cbor:"14,keyasint,omitempty"`
	OldCursor    int64    `cbor:"15,keyasint,omitempty"`
	OldAncestors []string `cbor:"16,keyasint,omitempty"`
}

// IsExpired reports whether t has expired at the Unix time now.
func (t *AccessToken) IsExpired(now int64) bool { return t.ExpiresAt != 0 && t.ExpiresAt <= now }

// Token returns the access token with the given ID.
func (a *Accounts) Token(id string) (*AccessToken, bool) { return a.tokens.Get(id) }

// TokenByHash returns the access token whose text has the given SHA-256 hash.
func (a *Accounts) TokenByHash(hash [32]byte) (*AccessToken, bool) {
	id, ok := a.tokenIDByHash.Get(string(hash[:]))
	if !ok {
		return nil, false
	}
	return a.tokens.Get(id)
}

// Tokens iterates over the access tokens in order of ID.
func (a *Accounts) Tokens() iter.Seq[*AccessToken] {
	return func(yield func(*AccessToken) bool) {
		a.tokens.Scan(func(_ string, t *AccessToken) bool { return yield(t) })
	}
}

// storeToken adds t. It reports false if a token with the same ID or hash already exists.
func (a *Accounts) storeToken(t *AccessToken) bool {
	_, idExists := a.Token(t.ID)
	_, hashExists := a.TokenByHash(t.Hash)
	if idExists || hashExists {
		return false
	}
	cow.Put(&a.tokens, t.ID, t)
	cow.Put(&a.tokenIDByHash, string(t.Hash[:]), t.ID)
	a.checksum += t.checksum()
	return true
}

func (a *Accounts) dropToken(t *AccessToken) {
	cow.Delete(&a.tokens, t.ID)
	cow.Delete(&a.tokenIDByHash, string(t.Hash[:]))
	a.checksum -= t.checksum()
}

// MarkTokenPolling records that an agent polls for changes with the token, by setting
// [AccessToken.Polls].
func (a *Accounts) MarkTokenPolling(_ apply.Writer, c MarkTokenPolling) (changed bool, r *apply.Rejection) {
	t, ok := a.Token(c.ID)
	if !ok || t.Polls {
		return false, nil
	}
	next := *t
	next.Polls = true
	a.dropToken(t)
	return a.storeToken(&next), nil
}

func (t *AccessToken) checksum() apply.Checksum { return apply.HashObject(apply.SeedAccessToken, t) }

// AddAccessToken validates and stores an access token. Adding the same token again changes nothing.
func (a *Accounts) AddAccessToken(w apply.Writer, c AddAccessToken) (changed bool, r *apply.Rejection) {
	t := c.Token
	r = cmp.Or(
		apply.CheckID("id", t.ID),
		t.checkRole(),
		apply.CheckDisplayText("note", t.Note),
		checkSubnets(t.AllowedSubnets),
	)
	if r != nil {
		return false, r
	}
	switch {
	case t.Hash == [32]byte{}:
		return false, apply.Invalid("id", "token %s has no hash", apply.Quote(t.ID))
	case t.IsExpired(w.Time()):
		return false, apply.Invalid("expires_at", "the expiry time of token %s is in the past", apply.Quote(t.ID))
	}
	if old, ok := a.Token(t.ID); ok {
		if old.Hash == t.Hash && old.Role == t.Role {
			return false, nil
		}
		return false, apply.Conflict("id", "token %s already exists", apply.Quote(t.ID))
	}
	if _, ok := a.TokenByHash(t.Hash); ok {
		return false, apply.Conflict("id", "token %s has the same secret as another token", apply.Quote(t.ID))
	}
	if a.tokens.Len() >= MaxTokens {
		return false, apply.Invalid("id",
			"the cluster already has %d tokens, and at most %d are allowed", a.tokens.Len(), MaxTokens)
	}
	t.CreatedAt = w.Time()
	t.AllowedSubnets = slices.Clone(t.AllowedSubnets)
	a.storeToken(&t)
	w.Audit(api.ObjectToken, t.ID, nil, t.fields())
	return true, nil
}

// checkRole rejects an unknown role, and options that the role does not allow.
func (t *AccessToken) checkRole() *apply.Rejection {
	if t.Tenant != "" && t.Role != RoleSigner {
		return apply.Invalid("tenant", "only a token with role signer can be limited to a tenant")
	}
	if t.Role.isKnown() {
		return nil
	}
	return apply.Invalid("role",
		"unknown role %s: use admin, app, staff, signer, backup, tls_proxy or metrics", apply.Quote(string(t.Role)))
}

func (r Role) isKnown() bool {
	switch r {
	case RoleAdmin, RoleApp, RoleStaff, RoleSigner, RoleBackup, RoleTLSProxy, RoleMetrics:
		return true
	}
	return false
}

func checkSubnets(subnets []netip.Prefix) *apply.Rejection {
	if len(subnets) > maxSubnetsPerToken {
		return apply.Invalid("allowed_subnets",
			"got %d subnets, but at most %d are allowed", len(subnets), maxSubnetsPerToken)
	}
	for i, p := range subnets {
		if !p.IsValid() || p != p.Masked() {
			return apply.Invalid(apply.IndexedField("allowed_subnets", i),
				"%s must be a network prefix with no host bits set", apply.Quote(p.String()))
		}
	}
	return nil
}

// RevokeAccessToken revokes access tokens, and remembers their rights for [Accounts.RevokedToken].
func (a *Accounts) RevokeAccessToken(w apply.Writer, c RevokeAccessToken) (changed bool, r *apply.Rejection) {
	named := append([]string{c.ID}, c.OtherIDs...)
	var list []*AccessToken
	if c.CreatedSince != 0 {
		for t := range a.Tokens() {
			if t.CreatedAt >= c.CreatedSince && t.ID != c.SparedID && !slices.Contains(named, t.ID) {
				list = append(list, t)
			}
		}
	}
	// A thief may have created more tokens than are remembered. The named ones therefore come last,
	// after those of mail servers, which must learn that they are revoked.
	slices.SortStableFunc(list, func(t, u *AccessToken) int { return t.mailServerRank() - u.mailServerRank() })
	for _, id := range slices.Compact(slices.Sorted(slices.Values(named))) {
		if t, ok := a.Token(id); ok {
			list = append(list, t)
		}
	}
	if len(list) == 0 {
		return false, apply.NotFound("id", "no token %s", apply.Quote(c.ID))
	}
	a.revoke(list...)
	for _, t := range list {
		w.Audit(api.ObjectToken, t.ID, t.fields(), nil)
	}
	return true, nil
}

// mailServerRank says how certain it is that a mail server uses t: 2 if an agent has polled with
// it, 1 for any other signer token, and otherwise 0.
func (t *AccessToken) mailServerRank() int {
	switch {
	case t.Polls:
		return 2
	case t.Role == RoleSigner:
		return 1
	}
	return 0
}

func (a *Accounts) revoke(list ...*AccessToken) {
	revoked := slices.Clip(a.revokedTokens)
	for _, t := range list {
		a.dropToken(t)
		rights := AccessToken{ID: t.ID, Hash: t.Hash, Role: t.Role, CreatedAt: t.CreatedAt, Tenant: t.Tenant}
		revoked = append(revoked[max(0, len(revoked)+1-MaxRememberedRevokedTokens):], rights)
	}
	a.revokedTokens = revoked
}

// RevokedToken returns the role and tenant that a recently revoked token had. An operator often
// learns of a theft only after revoking the token, and authd must then still know which keys the
// thief could read.
func (a *Accounts) RevokedToken(id string) (*AccessToken, bool) {
	for i := len(a.revokedTokens) - 1; i >= 0; i-- {
		if a.revokedTokens[i].ID == id {
			return &a.revokedTokens[i], true
		}
	}
	return nil, false
}

// IsRevokedSigner reports whether hash is that of a signer token that was revoked recently.
func (a *Accounts) IsRevokedSigner(hash [32]byte) bool {
	for i := range a.revokedTokens {
		if t := &a.revokedTokens[i]; t.Hash == hash {
			return t.Role == RoleSigner
		}
	}
	return false
}

func (t *AccessToken) fields() apply.Fields {
	fields := apply.Fields{
		"role":            string(t.Role),
		"tenant":          t.Tenant,
		"allowed_subnets": apply.FormatList(t.AllowedSubnets, netip.Prefix.String),
		"expires_at":      apply.FormatTime(t.ExpiresAt),
		"note":            t.Note,
	}
	if t.Role == RoleSigner {
		fields["enforces_from"] = strconv.FormatBool(t.SignerEnforcesFromDomains)
	}
	if t.RemoteSigningOnly {
		fields["key_location"] = "nodes"
		fields["max_signatures_per_minute"] = strconv.FormatUint(uint64(t.MaxSignaturesPerMinute), 10)
	}
	return fields
}
