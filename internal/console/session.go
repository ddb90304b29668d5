package console

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"authd/internal/webui"
)

// A session is a cookie that has the operator's access token, encrypted, and nothing else. So it works at
// every node, also while there is no leader, and nothing is stored for it. Whoever has the cookie and not
// the cluster's secret does not see the token. If the token is revoked, the session ends. If its user logs out,
// the nodes remember that until the cookie expires, because somebody may have copied it.

const (
	sessionTTL         = 12 * time.Hour
	sessionKeyPurpose  = "console sessions"
	csrfKeyPurpose     = "console forms"
	providerKeyPurpose = "console log-ins at the provider"
)

// session is who uses the console.
type session struct {
	id        [32]byte // SHA-256 of the cookie's bytes, because several texts stand for the same bytes
	token     string
	csrfToken string // each form has it
}

// errSession says that a cookie is not one of ours, or too old.
var errInvalidSession = errors.New("no such session")

// seal encrypts what a browser keeps for some time. purpose tells such texts apart.
func (h *Handler) sealCookie(purpose, text string, ttl time.Duration) (string, error) {
	aead, err := h.newAEAD(purpose)
	if err != nil {
		return "", err
	}
	plaintext := binary.BigEndian.AppendUint64(nil, uint64(h.config.Now().Add(ttl).Unix()))
	return base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, append(plaintext, text...), nil)), nil
}

// unseal opens what seal made. errSession: it is something else, or too old.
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

// sessionIn opens the cookie of a session.
func (h *Handler) parseSession(cookie string) (session, error) {
	token, err := h.openCookie(sessionKeyPurpose, cookie)
	if err != nil {
		return session{}, err
	}
	sealed, _ := base64.RawURLEncoding.DecodeString(cookie) // unseal did it, too
	id := sha256.Sum256(sealed)
	if h.config.SessionEnded(id) {
		return session{}, errInvalidSession
	}
	key, err := h.config.DeriveKey(csrfKeyPurpose)
	if err != nil {
		return session{}, err
	}
	mac := hmac.New(sha256.New, key[:])
	mac.Write([]byte(cookie))
	return session{id, token, base64.RawURLEncoding.EncodeToString(mac.Sum(nil))}, nil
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

// Names of the cookie. Browsers take one that begins with __Host- from this very host alone, and only
// over HTTPS.
const (
	secureCookieName = "__Host-authd"
	plainCookieName  = "authd"
)

// cookieFor is the cookie of a request's browser. Without TLS the pages listen on loopback alone (see
// listen.Open): there is either a browser on this machine, or a proxy that has TLS.
func sessionCookie(r *http.Request) http.Cookie {
	c := http.Cookie{Name: secureCookieName, Path: "/", HttpOnly: true, Secure: true, SameSite: http.SameSiteStrictMode}
	if r.TLS == nil && webui.IsLoopback(r.Host) {
		c.Name, c.Secure = plainCookieName, false
	}
	return c
}

func (h *Handler) sessionFromRequest(r *http.Request) (session, error) {
	c, err := r.Cookie(sessionCookie(r).Name)
	if err != nil {
		return session{}, errInvalidSession
	}
	return h.parseSession(c.Value)
}

// sameForm says whether a form is one of this session's pages.
func (s session) hasValidCSRFToken(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.PostFormValue("csrf")), []byte(s.csrfToken)) == 1
}

// guesser is whom an address stands for: of IPv6, its /64.
func sourcePrefix(client string) netip.Prefix {
	addrPort, err := netip.ParseAddrPort(client)
	if err != nil {
		return netip.Prefix{}
	}
	ip := addrPort.Addr().Unmap().WithZone("")
	bits := 32
	if ip.Is6() {
		bits = 64
	}
	p, _ := ip.Prefix(bits) // it is shorter than the address
	return p
}
