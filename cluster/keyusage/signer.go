package keyusage

import (
	"cmp"
	"net/netip"
)

const (
	// maxSignersPerToken limits the signers that are distinguished for one access token. A platform
	// with short-lived hosts uses many addresses within retentionPeriod.
	maxSignersPerToken = 256
	// maxSignersPerTenantToken replaces maxSignersPerToken for tenants' tokens. It is low because
	// an attacker can create hundreds of accounts, and a signer chooses its own name.
	maxSignersPerTenantToken = 8
	// maxSigners limits the signers that a node distinguishes, which use about 150 bytes each.
	maxSigners = 1 << 16
	// ipv6SignerPrefixLen is the number of leading bits of an IPv6 address that identify a signer.
	// A host may use its whole /64.
	ipv6SignerPrefixLen = 64
)

// A Signer identifies a mail server by its access token and either its name or its address. Unnamed
// servers that share both an address and a token count as one.
//
// The token alone would not suffice. Platforms often use one token for all their mail servers, and
// one server's fetch would then allow the revocation of a key that the others still use. The
// address is stored unhashed, because after a leak an operator must find the server that has not
// switched.
type Signer struct {
	TokenID string     `cbor:"1,keyasint"` // ID of the access token
	Address netip.Addr `cbor:"2,keyasint"` // masked to /64 for IPv6; zero for the node's local socket
	// IsOverflowEntry marks the entry that stands for all signers of the token beyond the limit. It
	// never counts as switched, because it is unknown whether all of them have fetched a newer key.
	IsOverflowEntry bool `cbor:"3,keyasint,omitempty"`
	// Name is the self-assigned name of a signer that reports which keys it uses, and is empty for
	// other signers. A named signer has no Address, because several may share one.
	Name string `cbor:"4,keyasint,omitempty"`
	// Tenant is the tenant to which the access token is limited, or "". The tenant may run such a
	// signer itself, so it must affect no other tenant, and raises no cluster issue.
	Tenant string `cbor:"5,keyasint,omitempty"`
}

// SignerFromAddr returns the unnamed signer that uses the given access token from the given client
// address.
func SignerFromAddr(token string, addr netip.Addr) Signer {
	if addr.Is6() && !addr.Is4In6() {
		prefix, _ := addr.Prefix(ipv6SignerPrefixLen) // cannot fail for an IPv6 address
		addr = prefix.Addr()
	}
	return Signer{TokenID: token, Address: addr.Unmap()}
}

// AddressString returns the signer's address or IPv6 prefix as text. It returns "others" for an
// overflow entry, and "" if the signer has no address.
func (s Signer) AddressString() string {
	switch {
	case s.IsOverflowEntry:
		return "others"
	case s.Address.Is6():
		return netip.PrefixFrom(s.Address, ipv6SignerPrefixLen).String()
	case s.Address.IsValid():
		return s.Address.String()
	}
	return ""
}

// Compare orders signers by token, then by name and address.
func (s Signer) Compare(other Signer) int {
	return cmp.Or(cmp.Compare(s.TokenID, other.TokenID), cmp.Compare(s.Name, other.Name), s.Address.Compare(other.Address), cmp.Compare(s.AddressString(), other.AddressString()))
}

// SignerActivity holds the times of a signer's requests, in Unix seconds.
type SignerActivity struct {
	_ struct{} `cbor:",toarray"`
	// LastSeenAt is the time of the signer's last request with a valid token.
	LastSeenAt int64
	// KeyChangesSyncedAt is the time up to which the signer knows all changes of active keys, or 0
	// if it does not follow them.
	KeyChangesSyncedAt int64
	// FirstSeenAt is the time of the signer's first request.
	FirstSeenAt int64
}

// merge updates a with the activity from another node or a later request.
func (a *SignerActivity) merge(other SignerActivity) {
	a.LastSeenAt = max(a.LastSeenAt, other.LastSeenAt)
	a.KeyChangesSyncedAt = max(a.KeyChangesSyncedAt, other.KeyChangesSyncedAt)
	a.FirstSeenAt = earlierNonzero(a.FirstSeenAt, other.FirstSeenAt)
}

// earlierNonzero returns the earlier of two times, ignoring a time that is 0.
func earlierNonzero(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// A signerTable assigns numbers to signers, which keeps each delivery small.
type signerTable struct {
	byNumber       []Signer // the zero Signer marks a free number
	activities     []SignerActivity
	numberBySigner map[Signer]uint32
	freeNumbers    []uint32
	countByToken   map[string]int // number of signers per access token
}

// newSignerTable returns a table in which each signer's number is its index in byNumber. It reports
// false if a signer occurs twice or the slices differ in length.
func newSignerTable(byNumber []Signer, activities []SignerActivity) (signerTable, bool) {
	t := signerTable{byNumber: byNumber, activities: activities, numberBySigner: make(map[Signer]uint32), countByToken: make(map[string]int)}
	if len(byNumber) != len(activities) {
		return t, false
	}
	for i, s := range byNumber {
		if _, dup := t.numberBySigner[s]; dup {
			return t, false
		}
		if s == (Signer{}) {
			t.freeNumbers = append(t.freeNumbers, uint32(i))
			continue
		}
		t.numberBySigner[s] = uint32(i)
		t.countByToken[s.TokenID]++
	}
	return t, true
}

// numberFor returns the number of s, adding s to the table if necessary. A signer beyond the limits
// gets the number of its token's overflow entry. It reports false if that entry cannot be added
// either.
func (t *signerTable) numberFor(s Signer) (uint32, bool) {
	if n, ok := t.numberBySigner[s]; ok {
		return n, true
	}
	tokenLimit := maxSignersPerToken
	totalLimit := maxSigners
	if s.Tenant != "" {
		tokenLimit = maxSignersPerTenantToken
		totalLimit = maxSigners / 2
	}
	if full := t.countByToken[s.TokenID] >= tokenLimit || len(t.numberBySigner) >= totalLimit; full && !s.IsOverflowEntry {
		return t.numberFor(Signer{TokenID: s.TokenID, IsOverflowEntry: true, Tenant: s.Tenant})
	}
	if len(t.numberBySigner) >= 2*maxSigners {
		return 0, false
	}
	n := uint32(len(t.byNumber))
	if last := len(t.freeNumbers) - 1; last >= 0 {
		n, t.freeNumbers = t.freeNumbers[last], t.freeNumbers[:last]
		t.byNumber[n] = s
		t.activities[n] = SignerActivity{}
	} else {
		t.byNumber = append(t.byNumber, s)
		t.activities = append(t.activities, SignerActivity{})
	}
	t.numberBySigner[s] = n
	t.countByToken[s.TokenID]++
	return n, true
}

// prune removes the signers that were last seen before cutoff and whose numbers are not marked in
// used.
func (t *signerTable) prune(used []bool, cutoff int64) {
	for i, s := range t.byNumber {
		if s == (Signer{}) || i < len(used) && used[i] || t.activities[i].LastSeenAt >= cutoff {
			continue
		}
		delete(t.numberBySigner, s)
		t.countByToken[s.TokenID]--
		if t.countByToken[s.TokenID] == 0 {
			delete(t.countByToken, s.TokenID)
		}
		t.byNumber[i] = Signer{}
		t.activities[i] = SignerActivity{}
		t.freeNumbers = append(t.freeNumbers, uint32(i))
	}
}
