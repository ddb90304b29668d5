package request

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
)

// A SetupLink holds the authenticated contents of a setup link's secret.
type SetupLink struct {
	Domain    state.ID
	ExpiresAt int64 // in Unix seconds
}

// LocalActorID is the actor in the audit log for requests that arrive on the local socket without a
// token.
const LocalActorID = "local"

// SetupLinkActorPrefix precedes the domain ID in the audit log's actor for the holder of a setup
// link.
const SetupLinkActorPrefix = "setup-link:"

type ssoUserKey struct{}

// WithSSOUser returns a context whose in-process requests as root appear in the audit log as those
// of user, who is logging in through single sign-on, and has no token yet.
func WithSSOUser(ctx context.Context, user string) context.Context {
	return context.WithValue(ctx, ssoUserKey{}, user)
}

// An Identity is the authenticated caller of a request. Signer tokens and setup links may act for
// only some domains, so their operations must check ActsFor. The zero Identity acts for nothing.
type Identity struct {
	ID          string
	Role        accounts.Role
	ActsFor     state.DomainFilter    // the domains that the caller may act for
	ClientAddr  string                // see Source
	Token       *accounts.AccessToken // nil for the local socket and for setup links
	SetupLink   *SetupLink            // nil unless the caller holds a setup link
	QuotaBucket string                // for a setup link, its tenant's quota bucket
	ssoUser     string                // see [WithSSOUser]
}

// SignsRemotely reports whether the caller is a mail server that gets signatures from the nodes
// instead of private keys.
func (i Identity) SignsRemotely() bool { return i.Token != nil && i.Token.RemoteSigningOnly }

// IsOutsider reports whether the caller is a customer or an application. Errors for such callers
// should omit the cause of a fault in the cluster, because it names nodes and shell commands that
// they cannot use.
func (i Identity) IsOutsider() bool { return i.SetupLink != nil || i.Role == accounts.RoleApp }

// IsLocalRoot reports whether the request arrived on the local socket without an access token.
func (i Identity) IsLocalRoot() bool { return i.Token == nil && i.ID == LocalActorID }

// IsStaff reports whether the caller belongs to the platform's staff, who may see details of its
// network.
func (i Identity) IsStaff() bool {
	return i.Role == accounts.RoleAdmin || i.Role == accounts.RoleStaff
}

// Rights returns the caller's token, or one with the same role for a caller that has none.
func (i Identity) Rights() *accounts.AccessToken {
	if i.Token == nil {
		return &accounts.AccessToken{ID: i.ID, Role: i.Role}
	}
	return i.Token
}

// CanAccessTenant reports whether i acts for tenant. The empty tenant stands for the platform.
func (i Identity) CanAccessTenant(tenant string) bool { return i.ActsFor.AllowsTenant(tenant) }

// CanUseKey reports whether i may read k, a key of d, or have a node sign with it. See
// [state.CanUseKey].
func (i Identity) CanUseKey(d *state.Domain, k keys.Key) bool {
	return state.CanUseKey(i.Rights(), d, k)
}

// SenderFor returns the set of domains that may sign a message from tenant, and reports whether the
// caller i may ask on behalf of that tenant. If tenant is empty, the token itself must identify the
// sender. If the sender could stay unknown, any user of the platform could put a customer's address
// in From, and get the customer's signature (CERT VU#244112).
func (i Identity) SenderFor(tenant string) (s state.DomainFilter, ok bool) {
	s = i.ActsFor
	if tenant == "" {
		return s, i.ImpliesSendingTenant()
	}
	return s.NarrowToTenant(tenant), i.CanAccessTenant(tenant)
}

// ImpliesSendingTenant reports whether i may request keys without naming the sending tenant.
func (i Identity) ImpliesSendingTenant() bool {
	return i.Role != accounts.RoleSigner || i.Token.SignerEnforcesFromDomains || i.ActsFor.Tenant != ""
}

// maxTokenLen exceeds the length of any token that authd issues. Longer input is not hashed.
const maxTokenLen = 256

// Authenticate returns the identity for the token in r, or an error with status 401. The error is
// the same for tokens that are unknown, expired, or used from a forbidden address. Only a mail
// server learns that its token was revoked or has expired. A node without state returns status 503.
//
// Looking the token up by its hash is safe from timing attacks, because the token has 256 random
// bits.
func Authenticate(st state.State, r *http.Request, now time.Time) (Identity, *Error) {
	secret, source := BearerToken(r), Source(r)
	switch {
	case secret == "" && source == LocalActorID:
		root := localRoot()
		root.ssoUser, _ = r.Context().Value(ssoUserKey{}).(string)
		return root, nil
	case !st.Bootstrapped():
		const detail = "this node has no data yet, so it cannot check tokens. " +
			"It is waiting for the other nodes; try one of them"
		return Identity{}, NoLeader(time.Second, detail)
	case secret == "":
		return Identity{}, unauthorizedError("missing access token: send the header Authorization: Bearer authd_…, " +
			"or for /v1/setup, the secret of a setup link")
	}
	hash := sha256.Sum256([]byte(secret))
	t, ok := st.Accounts().TokenByHash(hash)
	// A mail server deletes its keys if a single node says that its token has expired. So the time
	// in the log decides that, and not this node's clock. No key changes without a log entry.
	isExpiredSigner := ok && t.Role == accounts.RoleSigner && t.IsExpired(st.Time())
	isRevokedSigner := !ok && st.Accounts().IsRevokedSigner(hash)
	if isExpiredSigner || isRevokedSigner {
		return Identity{}, tokenRevokedError()
	}
	if !ok || !isTokenUsable(t, source, now) {
		return Identity{}, Unauthorized()
	}
	return Identity{ID: t.ID, Role: t.Role, ClientAddr: source, Token: t, ActsFor: state.TokenDomainFilter(t)}, nil
}

func localRoot() Identity {
	all := state.AllDomainsFilter()
	return Identity{ID: LocalActorID, Role: accounts.RoleAdmin, ActsFor: all, ClientAddr: LocalActorID}
}

// Reauthenticate replaces the request's state with st, and returns an error if the token is no
// longer valid in it. A client can delay its request body, so the first authentication may be old.
func (r *Request) Reauthenticate(st state.State, now time.Time) *Error {
	isNewer := st.Index() > r.State.Index()
	r.State = st
	if r.Caller.Token == nil {
		return nil
	}
	token, ok := st.Accounts().TokenByHash(r.Caller.Token.Hash)
	if !ok && isNewer && r.Caller.Role == accounts.RoleSigner {
		return tokenRevokedError() // even if it was revoked with more tokens than are remembered
	}
	if !ok || !isTokenUsable(token, r.Caller.ClientAddr, now) {
		return Unauthorized()
	}
	return nil
}

// Unauthorized returns the error for every invalid token or setup link.
func Unauthorized() *Error {
	return unauthorizedError("invalid token or setup link: it is unknown, expired, " +
		"revoked or not allowed from your IP address. Ask the operator for a new one")
}

func tokenRevokedError() *Error {
	p := unauthorizedError("the token was revoked or has expired: delete its keys, and get a new one")
	p.Code = api.CodeTokenRevoked
	return p
}

func unauthorizedError(detail string) *Error {
	return Errorf(http.StatusUnauthorized, api.CodeUnauthorized, "Authorization", "%s", detail).WithHeader("WWW-Authenticate", `Bearer realm="authd"`)
}

// BearerToken returns the token in the Authorization header or, for Vault clients, in
// X-Vault-Token. It returns "" if the token is missing or malformed.
func BearerToken(r *http.Request) string {
	var text string
	// Other paths have answers that a cache may store, and that vary only by Authorization.
	if strings.HasPrefix(r.URL.Path, "/v1/dkim/") {
		text = r.Header.Get("X-Vault-Token")
	}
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

// isTokenUsable reports whether t is unexpired and may be used from the source address. The local
// socket satisfies any address restriction.
func isTokenUsable(t *accounts.AccessToken, source string, now time.Time) bool {
	if t.IsExpired(now.Unix()) {
		return false
	}
	if len(t.AllowedSubnets) == 0 || source == LocalActorID {
		return true
	}
	addr, _ := netip.ParseAddr(source)
	return slices.ContainsFunc(t.AllowedSubnets, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Source returns the client's IP address, or [LocalActorID] on the node's Unix socket. It ignores
// forwarding headers, which any client can forge.
func Source(r *http.Request) string {
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok && local.Network() == "unix" {
		return LocalActorID
	}
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	return remote.Addr().Unmap().WithZone("").String()
}
