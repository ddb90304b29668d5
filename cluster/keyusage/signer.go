package keyusage

import (
	"cmp"
	"net/netip"
)

const (
	// maxAddresses bounds the addresses that are told apart for one access token. A fleet
	// whose machines come and go has many in usageKept.
	maxSignersPerToken = 256
	// maxTenantAddresses is the same for a token of a tenant. Anybody may have hundreds of accounts, and
	// a mail server may call itself what it likes.
	maxSignersPerTenantToken = 8
	// maxSigners bounds all signers that a node remembers, at some 150 bytes each.
	maxSigners = 1 << 16
	// signerNet is how much of an IPv6 address counts: a host may use all of its /64.
	ipv6SignerPrefixLen = 64
)

// Signer is a mail server, as far as nodes tell them apart: by its access token and its name, or the
// address it comes from. Mail servers behind one address look like one; with a token for
// each they do not.
//
// The token alone would not do: platforms often give all mail servers the same one, and then
// one server's fetch would let the key be revoked that the others still use. The address is
// kept and not a hash of it: after a leak, an operator has to find the server that lags.
type Signer struct {
	Token   string     `cbor:"1,keyasint"` // id of the access token
	Address netip.Addr `cbor:"2,keyasint"` // of IPv6 the first of its /64; zero: the node's own socket
	// Others: further addresses of the token, for which there was no room. Nobody can say
	// that all of them have fetched a key.
	Overflow bool `cbor:"3,keyasint,omitempty"`
	// Name is what a mail server calls itself that says which keys it uses. Such a server has no
	// Address: several may share one. Empty: it does not say.
	Name string `cbor:"4,keyasint,omitempty"`
	// Tenant is whose access token it is; empty: it is the platform's. What a tenant says of its own mail
	// servers concerns its own domains alone.
	Tenant string `cbor:"5,keyasint,omitempty"`
}

// SignerAt is the signer with an access token at a client address.
func SignerFromAddr(token string, addr netip.Addr) Signer {
	if addr.Is6() && !addr.Is4In6() {
		prefix, _ := addr.Prefix(ipv6SignerPrefixLen) // it has no zone, and so many bits
		addr = prefix.Addr()
	}
	return Signer{Token: token, Address: addr.Unmap()}
}

// From is the address in words; empty for the node's own socket.
func (s Signer) AddressString() string {
	switch {
	case s.Overflow:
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
	return cmp.Or(cmp.Compare(s.Token, other.Token), cmp.Compare(s.Name, other.Name), s.Address.Compare(other.Address), cmp.Compare(s.AddressString(), other.AddressString()))
}

// SignerLife is when a mail server was last heard of, in seconds since 1970.
type SignerActivity struct {
	_ struct{} `cbor:",toarray"`
	// SeenAt is its last request with a valid token.
	LastSeenAt int64
	// CurrentAt is until when it knows all changes of the keys that sign; 0: it does not follow them.
	SyncedAt int64
	// FirstAt is its first request.
	FirstSeenAt int64
}

// add takes what another node, or a later request, says.
func (a *SignerActivity) merge(other SignerActivity) {
	a.LastSeenAt, a.SyncedAt, a.FirstSeenAt = max(a.LastSeenAt, other.LastSeenAt), max(a.SyncedAt, other.SyncedAt), earlierNonzero(a.FirstSeenAt, other.FirstSeenAt)
}

// earlier is the first of two times. 0 is no time.
func earlierNonzero(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// signerTable gives signers numbers, so that a hand-out takes 16 bytes.
type signerTable struct {
	byNumber     []Signer // by number; zero: free
	activities   []SignerActivity
	numbers      map[Signer]uint32
	free         []uint32
	countByToken map[string]int // by access token
}

// tableOf is the table with these signers at their numbers; false where one is there twice.
func newSignerTable(byNumber []Signer, activities []SignerActivity) (signerTable, bool) {
	t := signerTable{byNumber: byNumber, activities: activities, numbers: make(map[Signer]uint32), countByToken: make(map[string]int)}
	if len(byNumber) != len(activities) {
		return t, false
	}
	for i, s := range byNumber {
		if _, dup := t.numbers[s]; dup {
			return t, false
		}
		if s == (Signer{}) {
			t.free = append(t.free, uint32(i))
			continue
		}
		t.numbers[s] = uint32(i)
		t.countByToken[s.Token]++
	}
	return t, true
}

// number is that of a signer, new or not. One that finds no room counts among the others
// of its token; false where there is none for these either.
func (t *signerTable) numberFor(s Signer) (uint32, bool) {
	if n, ok := t.numbers[s]; ok {
		return n, true
	}
	tokenLimit, totalLimit := maxSignersPerToken, maxSigners
	if s.Tenant != "" {
		tokenLimit, totalLimit = maxSignersPerTenantToken, maxSigners/2
	}
	if full := t.countByToken[s.Token] >= tokenLimit || len(t.numbers) >= totalLimit; full && !s.Overflow {
		return t.numberFor(Signer{Token: s.Token, Overflow: true, Tenant: s.Tenant})
	}
	if len(t.numbers) >= 2*maxSigners {
		return 0, false
	}
	n := uint32(len(t.byNumber))
	if last := len(t.free) - 1; last >= 0 {
		n, t.free = t.free[last], t.free[:last]
		t.byNumber[n], t.activities[n] = s, SignerActivity{}
	} else {
		t.byNumber, t.activities = append(t.byNumber, s), append(t.activities, SignerActivity{})
	}
	t.numbers[s] = n
	t.countByToken[s.Token]++
	return n, true
}

// keep forgets the signers whose numbers are not in use, and that were last heard of before a time.
func (t *signerTable) prune(used []bool, cutoff int64) {
	for i, s := range t.byNumber {
		if s == (Signer{}) || i < len(used) && used[i] || t.activities[i].LastSeenAt >= cutoff {
			continue
		}
		delete(t.numbers, s)
		if t.countByToken[s.Token]--; t.countByToken[s.Token] == 0 {
			delete(t.countByToken, s.Token)
		}
		t.byNumber[i], t.activities[i] = Signer{}, SignerActivity{}
		t.free = append(t.free, uint32(i))
	}
}
