package request

import (
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// Access is the set of scopes that may enter a route. Admin may enter all.
type Access uint16

const (
	Admin       Access = 0         // scope admin alone
	Reader      Access = 1 << iota // scopes read and support
	Support                        // scope support
	OwnTenant                      // scope tenant:<id>; handlers check whose things
	Signer                         // scope signer
	Backup                         // scope backup
	Edge                           // scope edge
	Metrics                        // scope metrics
	Anyone                         // no token asked for; an operator's may get more
	Customer                       // whoever has a link to a domain's set-up page, and nobody else
	Conditional                    // If-Match and If-None-Match are honoured; no scope
	App                            // scope app
	Connector                      // scope vendor:<vendor>
)

// Tenant is what a tenant does for itself, and the platform's application for all tenants.
const Tenant = OwnTenant | App

// Allows says whether somebody may enter a route.
func (need Access) Allows(who Identity) bool {
	switch {
	case need&Anyone != 0:
		return true
	case need&Customer != 0, who.Link != nil: // also an admin's token says of no domain which one is meant
		return need&Customer != 0 && who.Link != nil
	case who.IsAdmin():
		return true
	case who.Tenant != "":
		return need&OwnTenant != 0
	case who.Scope == accounts.ScopeApp:
		return need&App != 0
	case who.Scope == accounts.ScopeRead:
		return need&Reader != 0
	case who.Scope == accounts.ScopeSupport:
		return need&(Reader|Support) != 0
	case who.Scope == accounts.ScopeSigner:
		return need&Signer != 0
	case who.Scope == accounts.ScopeBackup:
		return need&Backup != 0
	case who.Scope == accounts.ScopeEdge:
		return need&Edge != 0
	case who.Scope == accounts.ScopeMetrics:
		return need&Metrics != 0
	case who.Scope == accounts.ScopeVendor:
		return need&Connector != 0
	}
	return false
}

// Link is what the secret of a link to a set-up page says.
type Link struct {
	Domain state.ID
	Ends   int64 // seconds since 1970
}

// LocalID is who asks through the local socket without a token, in the audit.
const LocalID = "local"

// LinkActor begins the name by which events call whoever had a link to a domain.
const LinkActor = "link:"

// Identity is who makes a request, as its token says.
type Identity struct {
	ID      string
	Scope   accounts.Scope
	Tenant  string       // of scope tenant:<id>
	MadeFor state.Sender // the domains for which it acts
	Source  string       // client address
	Signer  keyusage.Signer
	Token   *accounts.AccessToken // nil: the local socket, or a link
	Link    *Link                 // to a set-up page; nil: no link
	Share   string                // Tenant.Share of the tenant
}

// IsAdmin says whether this may do everything.
func (i Identity) IsAdmin() bool { return i.Scope == accounts.ScopeAdmin }

// WithoutKeys says whether private keys stay on the nodes, which sign for this mail server.
func (i Identity) WithoutKeys() bool { return i.Token != nil && i.Token.WithoutKeys }

// IsStaff says whether this is the platform's own staff, who may know its network.
func (i Identity) IsStaff() bool {
	return i.IsAdmin() || i.Scope == accounts.ScopeRead || i.Scope == accounts.ScopeSupport
}

// Reason is why a node does not answer. Tenants do not read that: it has addresses of the platform's own network.
func (i Identity) Reason(text string) string {
	if i.Tenant != "" {
		return ""
	}
	return text
}

// Nodes are the names of nodes, as far as this identity may know them.
func (i Identity) Nodes(names []string) []string {
	if i.Tenant != "" && len(names) > 0 {
		return []string{"a node of the platform"}
	}
	return names
}

// TenantScope begins the scope of a tenant's own token.
const TenantScope = "tenant:"

// maxSecret is longer than any token we make; longer ones are not hashed.
const maxSecret = 256

// Identify says who makes a request with a token, or refuses it with a 401. The hash of
// 256 random bits can be looked up: how long that takes says nothing about the
// bits. An expired token, one used from elsewhere and an unknown one look alike.
// A node that has no state yet cannot tell, and says that instead.
func Identify(m state.Machine, r *http.Request, at time.Time) (Identity, *Failure) {
	address := ClientAddress(r)
	source := address.String()
	if IsLocal(r) {
		source = LocalID
	}
	hash := sha256.Sum256([]byte(Secret(r)))
	access, ok := m.Accounts().TokenByHash(hash)
	if !ok {
		access = &accounts.AccessToken{} // compared all the same
	}
	same := subtle.ConstantTimeCompare(access.Hash[:], hash[:]) == 1
	if IsLocal(r) && Secret(r) == "" {
		return Identity{ID: LocalID, Scope: accounts.ScopeAdmin, MadeFor: state.AnySender(), Source: LocalID, Signer: keyusage.Signer{Token: LocalID}}, nil
	}
	if !m.Founded() {
		return Identity{}, Problem(http.StatusServiceUnavailable, api.CodeNoLeader, "",
			"this node has no state yet, so it knows no token: it waits until a majority of the founding nodes is up, or until it is added (authd node add); /ready says what it waits for").
			With("Retry-After", "1")
	}
	if Secret(r) == "" {
		return Identity{}, refusedEntry("this request has no token: send the header Authorization: Bearer authd_…, or for /v1/setup the secret of a set-up link")
	}
	if !usable(access, source, at) || !same || !ok {
		return Identity{}, Unauthorized()
	}
	who := Identity{ID: access.ID, Scope: access.Scope, Source: source, Token: access, MadeFor: state.TokenSender(access)}
	if id, of := strings.CutPrefix(string(access.Scope), TenantScope); of {
		who.Tenant, who.Share = id, ShareOf(m, id)
	}
	from := keyusage.SignerAt(access.ID, address)
	from.Tenant = who.Tenant
	var bad *Failure
	if who.Signer, bad = signerOf(r, from); bad != nil {
		return Identity{}, bad
	}
	return who, nil
}

// Renew has a request go by the newest data, if its token is still valid. The request may have begun long ago, because its sender can hold back the
// body.
func (r *Request) Renew(m state.Machine, at time.Time) error {
	r.Machine = m
	if access, ok := m.Accounts().TokenByHash(r.Who.Token.Hash); !ok || !usable(access, r.Who.Source, at) {
		return Unauthorized()
	}
	return nil
}

// Unauthorized is the one reply to all tokens and links that are not valid.
func Unauthorized() *Failure {
	return refusedEntry("this token or set-up link is not valid: it is unknown, expired or revoked, or may not be used from your address. Ask the operator for a new one")
}

func refusedEntry(detail string) *Failure {
	return Problem(http.StatusUnauthorized, api.CodeUnauthorized, "Authorization", "%s", detail).With("WWW-Authenticate", `Bearer realm="authd"`)
}

// Secret is the token of a request, from Authorization or, as Vault's clients
// send it, X-Vault-Token; empty where there is none or it cannot be one.
func Secret(r *http.Request) string {
	text := r.Header.Get("X-Vault-Token")
	if given := r.Header.Get("Authorization"); given != "" {
		scheme, rest, _ := strings.Cut(given, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return ""
		}
		text = strings.TrimSpace(rest)
	}
	if len(text) > maxSecret {
		return ""
	}
	return text
}

// usable says whether a token is valid at a time and from an address. The node's local socket has none, and is as good as any.
func usable(t *accounts.AccessToken, source string, at time.Time) bool {
	if t.ExpiresAt != 0 && at.Unix() >= t.ExpiresAt {
		return false
	}
	from, _ := netip.ParseAddr(source)
	for _, subnet := range t.Subnets {
		if subnet.Contains(from) {
			return true
		}
	}
	return len(t.Subnets) == 0 || source == LocalID
}

// ClientAddress is the address of the connection. Forwarding headers can be
// written by anybody and are not read.
func ClientAddress(r *http.Request) netip.Addr {
	ap, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	return ap.Addr().Unmap().WithZone("")
}

// IsLocal says whether a request came through the local socket.
func IsLocal(r *http.Request) bool {
	address, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return ok && address.Network() == "unix"
}

// signerOf is the mail server that makes a request: by its name if it says one, otherwise by its address.
func signerOf(r *http.Request, address keyusage.Signer) (keyusage.Signer, *Failure) {
	names := r.Header.Values(api.SignerHeader)
	if len(names) == 0 {
		return address, nil
	}
	name := names[0]
	if name == "" || len(names) > 1 {
		return address, Problem(http.StatusBadRequest, api.CodeMalformed, api.SignerHeader,
			"the header is empty or repeated: send one name, such as mx-1, or omit the header")
	}
	return keyusage.Signer{Token: address.Token, Name: name, Tenant: address.Tenant}, CheckSignerName(api.SignerHeader, name)
}

// maxSignerName bounds what a mail server calls itself.
const maxSignerName = 64

// CheckSignerName refuses what cannot be the name of a mail server.
func CheckSignerName(field, name string) *Failure {
	if name != "" && len(name) <= maxSignerName && strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_") == "" {
		return nil
	}
	return Invalid(field, "%q cannot be the name of a mail server: want 1 to %d letters, digits, dots, hyphens and underscores", Bounded(name), maxSignerName)
}

// ViewSigner shows a mail server. A tenant doesn't see where the platform's own are.
func (i Identity) ViewSigner(s keyusage.Signer) api.Signer {
	if i.Tenant != "" && s.Tenant != i.Tenant {
		return api.Signer{Name: "a mail server of the platform"}
	}
	return api.Signer{Name: s.Name, Token: s.Token, Address: s.From()}
}
