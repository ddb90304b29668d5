package console

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"authd/internal/web/webui"
)

// A session is a cookie that holds the operator's access token, encrypted with a key derived from
// the cluster's secret. Nothing is stored on the server, so a session works on every node, even
// without a leader. It ends when the token is revoked. After a logout, the nodes remember the
// session until the cookie expires, because the cookie may have been copied.

const (
	sessionTTL          = 12 * time.Hour
	sessionKeyPurpose   = "console sessions"
	setupLinkKeyPurpose = "setup links in the console"
	errorKeyPurpose     = "errors in the console"
	ssoLoginKeyPurpose  = "console log-ins at the provider"
)

// A session is the decrypted login state of a console user.
type session struct {
	id    [32]byte // hash of the decoded cookie, whose base64 encoding is not unique
	token string
}

// errInvalidSession indicates a cookie that is missing, forged, expired or logged out.
var errInvalidSession = errors.New("invalid session")

// sealCookie encrypts text as a cookie value that expires after ttl. Each purpose uses a different
// key.
func (h *Handler) sealCookie(purpose, text string, ttl time.Duration) (string, error) {
	aead, err := h.newAEAD(purpose)
	if err != nil {
		return "", err
	}
	plaintext := binary.BigEndian.AppendUint64(nil, uint64(h.config.Now().Add(ttl).Unix()))
	return base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, append(plaintext, text...), nil)), nil
}

// openCookie decrypts a value from sealCookie. It returns [errInvalidSession] if the value is
// invalid or has expired.
func (h *Handler) openCookie(purpose, cookie string) (text string, err error) {
	aead, err := h.newAEAD(purpose)
	if err != nil {
		return "", err
	}
	sealed, err := base64.RawURLEncoding.DecodeString(cookie)
	if err != nil {
		return "", errInvalidSession
	}
	plaintext, err := aead.Open(nil, nil, sealed, nil)
	if err != nil || len(plaintext) < 8 || h.config.Now().Unix() >= int64(binary.BigEndian.Uint64(plaintext)) {
		return "", errInvalidSession
	}
	return string(plaintext[8:]), nil
}

// parseSession returns the session in a cookie value.
func (h *Handler) parseSession(cookie string) (session, error) {
	if cookie == "" {
		return session{}, errInvalidSession
	}
	token, err := h.openCookie(sessionKeyPurpose, cookie)
	if err != nil {
		return session{}, err
	}
	sealed, _ := base64.RawURLEncoding.DecodeString(cookie) // openCookie has validated the encoding
	id := sha256.Sum256(sealed)
	if h.config.SessionEnded(id) {
		return session{}, errInvalidSession
	}
	return session{id, token}, nil
}

func (h *Handler) newAEAD(purpose string) (cipher.AEAD, error) {
	key, err := h.config.DeriveKey(purpose)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Names of the session cookie. Browsers accept a name with the prefix __Host- only from the exact
// host, and only over HTTPS.
const (
	secureCookieName = "__Host-authd"
	plainCookieName  = "authd"
)

// sessionCookie returns the session cookie for r, without a value. Without TLS, the pages listen
// only on loopback (see [listen.Open]), so the client is either a local browser or a proxy that
// terminates TLS.
func sessionCookie(r *http.Request) http.Cookie {
	c := http.Cookie{Name: secureCookieName, Path: "/", HttpOnly: true, Secure: true, SameSite: http.SameSiteStrictMode}
	if r.TLS == nil && webui.IsLoopback(r.Host) {
		c.Name, c.Secure = plainCookieName, false
	}
	return c
}

// sessionCookieValue returns the value of the session cookie in r, or "" if there is none.
func sessionCookieValue(r *http.Request) string {
	c, err := r.Cookie(sessionCookie(r).Name)
	if err != nil {
		return ""
	}
	return c.Value
}

func (h *Handler) sessionFromRequest(r *http.Request) (session, error) {
	return h.parseSession(sessionCookieValue(r))
}

// clientNetworkPrefix returns the network by which a client (host:port) is rate limited: its IPv4
// address, or its IPv6 /64.
func clientNetworkPrefix(client string) netip.Prefix {
	addrPort, err := netip.ParseAddrPort(client)
	if err != nil {
		return netip.Prefix{}
	}
	ip := addrPort.Addr().Unmap().WithZone("")
	bits := 32
	if ip.Is6() {
		bits = 64
	}
	p, _ := ip.Prefix(bits) // bits is valid for the address family
	return p
}
