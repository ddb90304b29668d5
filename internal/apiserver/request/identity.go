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
	"authd/cluster/state"
	"authd/cluster/state/accounts"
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

// An Identity is the authenticated caller of a request.
type Identity struct {
	ID          string
	Role        accounts.Role
	ActsFor     state.DomainFilter    // the domains that the caller may act for
	ClientAddr  string                // client address
	Token       *accounts.AccessToken // nil for the local socket and for setup links
	SetupLink   *SetupLink            // nil unless the caller holds a setup link
	QuotaBucket string                // for a setup link, its tenant's quota bucket; see TenantQuotaBucket
}

// IsAdmin reports whether the caller has the admin role.
func (i Identity) IsAdmin() bool { return i.Role == accounts.RoleAdmin }

// SignsRemotely reports whether the caller is a mail server that gets signatures from the nodes
// instead of private keys.
func (i Identity) SignsRemotely() bool { return i.Token != nil && i.Token.RemoteSigningOnly }

// IsTracked reports whether the caller has a tracked signer token.
func (i Identity) IsTracked() bool { return i.Token != nil && i.Token.Tracked }

// IsLocalRoot reports whether the request arrived on the local socket without an access token.
func (i Identity) IsLocalRoot() bool { return i.Token == nil && i.ID == LocalActorID }

// IsStaff reports whether the caller belongs to the platform's staff, who may see details of its
// network.
func (i Identity) IsStaff() bool {
	return i.IsAdmin() || i.Role == accounts.RoleStaff
}

// maxTokenLen exceeds the length of any token that authd issues. Longer input is not hashed.
const maxTokenLen = 256

// Authenticate returns the identity for the token in r, or an error with status 401. The error is
// the same for tokens that are unknown, expired, or used from a forbidden address. Only a signer
// learns that its token was revoked or has expired. A node without state returns status 503.
//
// Looking the token up by its hash is safe from timing attacks, because the token has 256 random
// bits.
func Authenticate(st state.State, r *http.Request, now time.Time) (Identity, *Error) {
	source := ClientAddress(r).String()
	if IsFromUnixSocket(r) {
		source = LocalActorID
	}
	hash := sha256.Sum256([]byte(BearerToken(r)))
	token, ok := st.Accounts().TokenByHash(hash)
	if !ok {
		token = &accounts.AccessToken{} // keep the comparison below for unknown tokens too
	}
	hashMatches := subtle.ConstantTimeCompare(token.Hash[:], hash[:]) == 1
	if IsFromUnixSocket(r) && BearerToken(r) == "" {
		return Identity{
			ID:         LocalActorID,
			Role:       accounts.RoleAdmin,
			ActsFor:    state.AllDomainsFilter(),
			ClientAddr: LocalActorID,
		}, nil
	}
	if !st.Bootstrapped() {
		return Identity{}, Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
			"this node has no data yet, so it cannot check tokens. It is waiting for a majority of the initial nodes to start, or to be added to a cluster (authd node add); see /ready for details").
			WithHeader("Retry-After", "1")
	}
	if BearerToken(r) == "" {
		return Identity{}, unauthorizedError("missing access token: send the header Authorization: Bearer authd_…, or for /v1/setup, the secret of a setup link")
	}
	// A signer believes a single node, so the log decides on its expiry, not this node's clock.
	// No key changes without a log entry.
	isExpiredSigner := token.Role == accounts.RoleSigner && token.ExpiresAt != 0 && token.ExpiresAt <= st.Time()
	if isExpiredSigner || !ok && st.Accounts().IsRevokedSigner(hash) {
		p := unauthorizedError("the token was revoked or has expired: delete its keys, and get a new one")
		p.Code = api.CodeTokenRevoked
		return Identity{}, p
	}
	if !isTokenUsable(token, source, now) || !hashMatches || !ok {
		return Identity{}, Unauthorized()
	}
	caller := Identity{ID: token.ID, Role: token.Role, ClientAddr: source, Token: token, ActsFor: state.TokenDomainFilter(token)}
	return caller, nil
}

// Reauthenticate replaces the request's state with st, and returns an error if the token is no
// longer valid in it. A client can delay its request body, so the first authentication may be old.
func (r *Request) Reauthenticate(st state.State, now time.Time) error {
	r.State = st
	if r.Caller.Token == nil {
		return nil
	}
	if token, ok := st.Accounts().TokenByHash(r.Caller.Token.Hash); !ok || !isTokenUsable(token, r.Caller.ClientAddr, now) {
		return Unauthorized()
	}
	return nil
}

// Unauthorized returns the error for every invalid token or setup link.
func Unauthorized() *Error {
	return unauthorizedError("invalid token or setup link: it is unknown, expired, revoked or not allowed from your IP address. Ask the operator for a new one")
}

func unauthorizedError(detail string) *Error {
	return Errorf(http.StatusUnauthorized, api.CodeUnauthorized, "Authorization", "%s", detail).WithHeader("WWW-Authenticate", `Bearer realm="authd"`)
}

// BearerToken returns the token in the Authorization header or, for Vault clients, in
// X-Vault-Token. It returns "" if the token is missing or malformed.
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

// isTokenUsable reports whether t is unexpired and may be used from the source address. The local
// socket satisfies any address restriction.
func isTokenUsable(t *accounts.AccessToken, source string, now time.Time) bool {
	if t.ExpiresAt != 0 && now.Unix() >= t.ExpiresAt {
		return false
	}
	addr, _ := netip.ParseAddr(source)
	for _, subnet := range t.AllowedSubnets {
		if subnet.Contains(addr) {
			return true
		}
	}
	return len(t.AllowedSubnets) == 0 || source == LocalActorID
}

// ClientAddress returns the remote address of the connection. It ignores forwarding headers, which
// any client can forge.
func ClientAddress(r *http.Request) netip.Addr {
	ap, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	return ap.Addr().Unmap().WithZone("")
}

// IsFromUnixSocket reports whether r arrived on the node's Unix socket.
func IsFromUnixSocket(r *http.Request) bool {
	address, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return ok && address.Network() == "unix"
}
