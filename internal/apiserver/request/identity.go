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
	AccessAdmin           Access = 0         // scope admin alone
	AccessRead            Access = 1 << iota // scopes read and support
	AccessSupport                            // scope support
	AccessOwnTenant                          // scope tenant:<id>; handlers check whose things
	AccessSigner                             // scope signer
	AccessBackup                             // scope backup
	AccessEdge                               // scope edge
	AccessMetrics                            // scope metrics
	AccessPublic                             // no token asked for; an operator's may get more
	AccessSetupLink                          // whoever has a link to a domain's set-up page, and nobody else
	SupportsPreconditions                    // If-Match and If-None-Match are honoured; no scope
	AccessApp                                // scope app
	AccessVendor                             // scope vendor:<vendor>
)

// Tenant is what a tenant does for itself, and the platform's application for all tenants.
const AccessTenantOrApp = AccessOwnTenant | AccessApp

// Allows says whether somebody may enter a route.
func (a Access) Allows(caller Identity) bool {
	switch {
	case a&AccessPublic != 0:
		return true
	case a&AccessSetupLink != 0, caller.SetupLink != nil: // also an admin's token says of no domain which one is meant
		return a&AccessSetupLink != 0 && caller.SetupLink != nil
	case caller.IsAdmin():
		return true
	case caller.Tenant != "":
		return a&AccessOwnTenant != 0
	case caller.Scope == accounts.ScopeApp:
		return a&AccessApp != 0
	case caller.Scope == accounts.ScopeRead:
		return a&AccessRead != 0
	case caller.Scope == accounts.ScopeSupport:
		return a&(AccessRead|AccessSupport) != 0
	case caller.Scope == accounts.ScopeSigner:
		return a&AccessSigner != 0
	case caller.Scope == accounts.ScopeBackup:
		return a&AccessBackup != 0
	case caller.Scope == accounts.ScopeEdge:
		return a&AccessEdge != 0
	case caller.Scope == accounts.ScopeMetrics:
		return a&AccessMetrics != 0
	case caller.Scope == accounts.ScopeVendor:
		return a&AccessVendor != 0
	}
	return false
}

// Link is what the secret of a link to a set-up page says.
type SetupLink struct {
	Domain    state.ID
	ExpiresAt int64 // seconds since 1970
}

// LocalID is who asks through the local socket without a token, in the audit.
const LocalActorID = "local"

// LinkActor begins the name by which events call whoever had a link to a domain.
const SetupLinkActorPrefix = "link:"

// Identity is who makes a request, as its token says.
type Identity struct {
	ID        string
	Scope     accounts.Scope
	Tenant    string       // of scope tenant:<id>
	ActsFor   state.Sender // the domains for which it acts
	Source    string       // client address
	Signer    keyusage.Signer
	Token     *accounts.AccessToken // nil: the local socket, or a link
	SetupLink *SetupLink            // to a set-up page; nil: no link
	Bucket    string                // Tenant.Share of the tenant
}

// IsAdmin says whether this may do everything.
func (i Identity) IsAdmin() bool { return i.Scope == accounts.ScopeAdmin }

// WithoutKeys says whether private keys stay on the nodes, which sign for this mail server.
func (i Identity) SignsRemotely() bool { return i.Token != nil && i.Token.RemoteSigningOnly }

// IsStaff says whether this is the platform's own staff, who may know its network.
func (i Identity) IsStaff() bool {
	return i.IsAdmin() || i.Scope == accounts.ScopeRead || i.Scope == accounts.ScopeSupport
}

// Reason is why a node does not answer. Tenants do not read that: it has addresses of the platform's own network.
func (i Identity) RedactDetail(text string) string {
	if i.Tenant != "" {
		return ""
	}
	return text
}

// Nodes are the names of nodes, as far as this identity may know them.
func (i Identity) RedactNodes(names []string) []string {
	if i.Tenant != "" && len(names) > 0 {
		return []string{"a node of the platform"}
	}
	return names
}

// TenantScope begins the scope of a tenant's own token.
const TenantScopePrefix = "tenant:"

// maxSecret is longer than any token we make; longer ones are not hashed.
const maxTokenLen = 256

// Identify says who makes a request with a token, or refuses it with a 401. The hash of
// 256 random bits can be looked up: how long that takes says nothing about the
// bits. An expired token, one used from elsewhere and an unknown one look alike.
// A node that has no state yet cannot tell, and says that instead.
func Authenticate(st state.State, r *http.Request, now time.Time) (Identity, *Error) {
	address := ClientAddress(r)
	source := address.String()
	if IsLocal(r) {
		source = LocalActorID
	}
	hash := sha256.Sum256([]byte(BearerToken(r)))
	token, ok := st.Accounts().TokenByHash(hash)
	if !ok {
		token = &accounts.AccessToken{} // compared all the same
	}
	hashMatches := subtle.ConstantTimeCompare(token.Hash[:], hash[:]) == 1
	if IsLocal(r) && BearerToken(r) == "" {
		return Identity{ID: LocalActorID, Scope: accounts.ScopeAdmin, ActsFor: state.AnySender(), Source: LocalActorID, Signer: keyusage.Signer{Token: LocalActorID}}, nil
	}
	if !st.Bootstrapped() {
		return Identity{}, Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
			"this node has no state yet, so it knows no token: it waits until a majority of the founding nodes is up, or until it is added (authd node add); /ready says what it waits for").
			WithHeader("Retry-After", "1")
	}
	if BearerToken(r) == "" {
		return Identity{}, unauthorizedError("this request has no token: send the header Authorization: Bearer authd_…, or for /v1/setup the secret of a set-up link")
	}
	if !isTokenUsable(token, source, now) || !hashMatches || !ok {
		return Identity{}, Unauthorized()
	}
	caller := Identity{ID: token.ID, Scope: token.Scope, Source: source, Token: token, ActsFor: state.TokenSender(token)}
	if id, isTenant := strings.CutPrefix(string(token.Scope), TenantScopePrefix); isTenant {
		caller.Tenant, caller.Bucket = id, TenantBucket(st, id)
	}
	signer := keyusage.SignerFromAddr(token.ID, address)
	signer.Tenant = caller.Tenant
	var p *Error
	if caller.Signer, p = identifySigner(r, signer); p != nil {
		return Identity{}, p
	}
	return caller, nil
}

// Renew has a request go by the newest data, if its token is still valid. The request may have begun long ago, because its sender can hold back the
// body.
func (r *Request) Reauthenticate(st state.State, now time.Time) error {
	r.State = st
	if token, ok := st.Accounts().TokenByHash(r.Caller.Token.Hash); !ok || !isTokenUsable(token, r.Caller.Source, now) {
		return Unauthorized()
	}
	return nil
}

// Unauthorized is the one reply to all tokens and links that are not valid.
func Unauthorized() *Error {
	return unauthorizedError("this token or set-up link is not valid: it is unknown, expired or revoked, or may not be used from your address. Ask the operator for a new one")
}

func unauthorizedError(detail string) *Error {
	return Errorf(http.StatusUnauthorized, api.CodeUnauthorized, "Authorization", "%s", detail).WithHeader("WWW-Authenticate", `Bearer realm="authd"`)
}

// Secret is the token of a request, from Authorization or, as Vault's clients
// send it, X-Vault-Token; empty where there is none or it cannot be one.
func BearerToken(r *http.Request) string {
	text := r.Header.Get("X-Vault-Token")
	if auth := r.Header.Get("Authorization"); auth != "" {
		scheme, rest, _ := strings.Cut(auth, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return ""
		}
		text = strings.TrimSpace(rest)
	}
	if len(text) > maxTokenLen {
		return ""
	}
	return text
}

// usable says whether a token is valid at a time and from an address. The node's local socket has none, and is as good as any.
func isTokenUsable(t *accounts.AccessToken, source string, now time.Time) bool {
	if t.ExpiresAt != 0 && now.Unix() >= t.ExpiresAt {
		return false
	}
	addr, _ := netip.ParseAddr(source)
	for _, subnet := range t.Subnets {
		if subnet.Contains(addr) {
			return true
		}
	}
	return len(t.Subnets) == 0 || source == LocalActorID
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
func identifySigner(r *http.Request, byAddress keyusage.Signer) (keyusage.Signer, *Error) {
	names := r.Header.Values(api.SignerHeader)
	if len(names) == 0 {
		return byAddress, nil
	}
	name := names[0]
	if name == "" || len(names) > 1 {
		return byAddress, Errorf(http.StatusBadRequest, api.CodeMalformed, api.SignerHeader,
			"the header is empty or repeated: send one name, such as mx-1, or omit the header")
	}
	return keyusage.Signer{Token: byAddress.Token, Name: name, Tenant: byAddress.Tenant}, CheckSignerName(api.SignerHeader, name)
}

// maxSignerName bounds what a mail server calls itself.
const maxSignerNameLen = 64

// CheckSignerName refuses what cannot be the name of a mail server.
func CheckSignerName(field, name string) *Error {
	if name != "" && len(name) <= maxSignerNameLen && strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_") == "" {
		return nil
	}
	return Invalid(field, "%q cannot be the name of a mail server: want 1 to %d letters, digits, dots, hyphens and underscores", Truncate(name), maxSignerNameLen)
}

// ViewSigner shows a mail server. A tenant doesn't see where the platform's own are.
func (i Identity) ViewSigner(s keyusage.Signer) api.Signer {
	if i.Tenant != "" && s.Tenant != i.Tenant {
		return api.Signer{Name: "a mail server of the platform"}
	}
	return api.Signer{Name: s.Name, Token: s.Token, Address: s.AddressString()}
}
