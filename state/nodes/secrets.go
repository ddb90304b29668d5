package nodes

import (
	"bytes"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/zone"
)

// CookieSecrets holds the secrets for DNS cookies (RFC 9018). All nodes use the same secrets, so
// that a client's cookie is valid at each of them.
type CookieSecrets struct {
	Current   zone.CookieSecret `cbor:"1,keyasint"`
	RotatedAt int64             `cbor:"2,keyasint"`
	// Previous is still accepted. It is zero until the first rotation.
	Previous zone.CookieSecret `cbor:"3,keyasint"`
}

const (
	// cookieRotationInterval is how long a secret is used to create cookies, in seconds.
	cookieRotationInterval = 24 * 3600
	// minCookieRotationInterval is the minimum time between rotations, in seconds. It exceeds the
	// lifetime of a cookie, so that no secret is discarded while its cookies are valid (RFC 9018,
	// section 4.3).
	minCookieRotationInterval = 2 * 3600
)

// ForServer returns the secrets in the form that the DNS server uses.
func (c CookieSecrets) ForServer() zone.CookieSecrets {
	return zone.CookieSecrets{Current: c.Current, Previous: c.Previous}
}

// NextRotationAt returns when the secret should be rotated, in Unix seconds, or 0 if there is no
// secret yet.
func (c CookieSecrets) NextRotationAt() int64 {
	if c.RotatedAt == 0 {
		return 0
	}
	return c.RotatedAt + cookieRotationInterval
}

// A Secret is a secret of the platform, such as a secondary's TSIG key. Like private DKIM keys, it
// is sealed under the KEK, and every node can unseal it.
type Secret struct {
	Name   string `cbor:"1,keyasint"`
	Sealed []byte `cbor:"2,keyasint"`
}

// RootSecretName names the secret of 32 random bytes from which nodes derive the platform's keys
// that are not stored. The leader generates it.
const RootSecretName = "root"

const (
	maxSecrets = 32
	// maxSealedSecretSize is the maximum size of a sealed secret, in bytes. The largest is the
	// public TLS certificate, which is stored with its key and its chain.
	maxSealedSecretSize = 32 << 10
)

// Secret returns the sealed secret with the given name.
func (n *Nodes) Secret(name string) (Secret, bool) { return get(n.secrets, name) }

// Secrets returns all sealed secrets, sorted by name. The caller must not modify the slice.
func (n *Nodes) Secrets() []Secret { return n.secrets }

func (s Secret) key() string { return s.Name }

func (s Secret) isValid() bool {
	return len(s.Sealed) >= keys.SealedOverhead && apply.CheckID("name", s.Name) == nil
}

func (s Secret) check() *apply.Rejection {
	if len(s.Sealed) < keys.SealedOverhead || len(s.Sealed) > maxSealedSecretSize {
		return apply.Invalid("sealed", "the size in bytes is %d, but must be between %d and %d",
			len(s.Sealed), keys.SealedOverhead, maxSealedSecretSize)
	}
	return apply.CheckID("name", s.Name)
}

// PutSecret stores a secret and emits an event. It overwrites an existing secret only if c.Replace
// is set, because two successive leaders may both try to create it.
func (n *Nodes) PutSecret(w apply.Writer, c PutSecret) (changed bool, r *apply.Rejection) {
	if changed, r = n.StoreSecret(c.Secret, c.Replace); changed {
		w.Audit(api.ObjectSecret, c.Secret.Name, apply.Fields{}, apply.Fields{})
	}
	return changed, r
}

// StoreSecret is like [Nodes.PutSecret] but emits no event.
func (n *Nodes) StoreSecret(s Secret, replace bool) (changed bool, r *apply.Rejection) {
	if r := s.check(); r != nil {
		return false, r
	}
	old, found := n.Secret(s.Name)
	switch {
	case found && bytes.Equal(old.Sealed, s.Sealed):
		return false, nil
	case found && !replace:
		return false, apply.Conflict("name", "secret %s already exists", apply.Quote(s.Name))
	case !found && len(n.secrets) >= maxSecrets:
		return false, apply.Invalid("name",
			"the cluster already has %d secrets, and at most %d are allowed", len(n.secrets), maxSecrets)
	}
	n.secrets = with(n.secrets, s)
	return true, nil
}

// RemoveSecret removes the secret with the given name, if it exists.
func (n *Nodes) RemoveSecret(name string) { n.secrets = without(n.secrets, name) }

// RemoveAllSecrets removes every secret. It keeps the CA and the secrets for DNS cookies.
func (n *Nodes) RemoveAllSecrets() { n.secrets = nil }

// Reseal replaces a secret's ciphertext with sealed, which is the same secret under another KEK.
// The empty name selects the CA's key. Reseal reports false, and changes nothing, unless the
// current ciphertext begins with old and has the same length as sealed.
func (n *Nodes) Reseal(name string, old, sealed []byte) bool {
	matches := func(current []byte) bool { return len(current) == len(sealed) && bytes.HasPrefix(current, old) }
	if name == "" {
		if !matches(n.ca.SealedKey) {
			return false
		}
		n.ca.SealedKey = sealed
		return true
	}
	s, ok := n.Secret(name)
	if !ok || !matches(s.Sealed) {
		return false
	}
	n.secrets = with(n.secrets, Secret{name, sealed})
	return true
}

// CookieSecrets returns the secrets for DNS cookies.
func (n *Nodes) CookieSecrets() CookieSecrets { return n.dnsCookieSecrets }

// SetCookieSecret rotates the secret for DNS cookies. It rejects a rotation that comes too soon
// after the previous one.
func (n *Nodes) SetCookieSecret(w apply.Writer, c SetCookieSecret) (changed bool, r *apply.Rejection) {
	current := n.dnsCookieSecrets
	switch {
	case c.Secret == zone.CookieSecret{}:
		return false, apply.Invalid("secret", "the cookie secret is all zeros; it must be 16 random bytes")
	case c.Secret == current.Current:
		return false, nil
	case c.Secret == current.Previous:
		return false, apply.Invalid("secret",
			"the cookie secret equals the previous one; it must be 16 new random bytes")
	case current.RotatedAt != 0 && w.Time() < current.RotatedAt+minCookieRotationInterval:
		return false, apply.TooEarly("secret", current.RotatedAt+minCookieRotationInterval,
			"the cookie secret is only %ds old, and cookies from the previous secret are still valid",
			w.Time()-current.RotatedAt)
	}
	n.dnsCookieSecrets = CookieSecrets{Current: c.Secret, RotatedAt: w.Time(), Previous: current.Current}
	return true, nil
}
