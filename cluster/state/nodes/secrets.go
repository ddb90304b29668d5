package nodes

import (
	"bytes"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// CookieSecrets are the secrets of DNS cookies (RFC 9018): all nodes answer with
// the same, so that a client's cookie is good at each of them.
type CookieSecrets struct {
	Current   zone.CookieSecret `cbor:"1,keyasint"`
	RotatedAt int64             `cbor:"2,keyasint"`
	// Previous is recognised besides; zero where there was none.
	Previous zone.CookieSecret `cbor:"3,keyasint"`
}

const (
	// cookiePeriod is how long a secret makes cookies.
	cookieRotationInterval = 24 * 3600
	// cookieFloor is how soon a secret may follow another: past the life of a
	// cookie, so that none is forgotten while it counts (RFC 9018 section 4.3).
	minCookieRotationInterval = 2 * 3600
)

// Served is what the name servers need of them.
func (c CookieSecrets) ForServer() zone.CookieSecrets {
	return zone.CookieSecrets{Current: c.Current, Previous: c.Previous}
}

// DueAt is when the next secret is due; 0: there is none yet.
func (c CookieSecrets) NextRotationAt() int64 {
	if c.RotatedAt == 0 {
		return 0
	}
	return c.RotatedAt + cookieRotationInterval
}

// Secret is a secret of the platform itself, such as the key that signs set-up links. It is
// sealed under the key-encryption key, as private DKIM keys are. All nodes can open it.
type Secret struct {
	Name   string `cbor:"1,keyasint"`
	Sealed []byte `cbor:"2,keyasint"`
}

// RootSecret is the name of 32 random bytes from which nodes derive the keys of the platform
// that need not be stored. The leader makes it.
const RootSecretName = "root"

const (
	maxSecrets = 32
	// maxSecret is the size of a sealed secret. The public certificate is kept with its key and those of its CA.
	maxSealedSecretSize = 32 << 10
)

// Secret is one of the platform's secrets, sealed.
func (n *Nodes) Secret(name string) (Secret, bool) {
	if i, ok := n.findSecret(name); ok {
		return n.secrets[i], true
	}
	return Secret{}, false
}

// Secrets are all of them, by name. Read-only.
func (n *Nodes) Secrets() []Secret { return n.secrets }

func (n *Nodes) findSecret(name string) (int, bool) {
	return slices.BinarySearchFunc(n.secrets, name, func(s Secret, name string) int { return strings.Compare(s.Name, name) })
}

// PutSecret adds a secret, or replaces it where the command says so. Two leaders, one after the
// other, may both want to add the first one.
func (n *Nodes) PutSecret(w apply.Writer, c PutSecret) (changed bool, r *apply.Rejection) {
	if changed, r = n.StoreSecret(c.Secret, c.Replace); changed {
		data := apply.NewEventData()
		data.AddString("name", c.Secret.Name)
		w.Emit("cluster.secret_changed", "", data)
	}
	return changed, r
}

// KeepSecret is PutSecret without an event.
func (n *Nodes) StoreSecret(s Secret, replace bool) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("name", s.Name); r != nil {
		return false, r
	}
	if len(s.Sealed) < keys.SealedOverhead || len(s.Sealed) > maxSealedSecretSize {
		return false, apply.Invalid("sealed", "%d bytes are not between %d and %d", len(s.Sealed), keys.SealedOverhead, maxSealedSecretSize)
	}
	i, found := n.findSecret(s.Name)
	switch {
	case found && bytes.Equal(n.secrets[i].Sealed, s.Sealed):
		return false, nil
	case found && !replace:
		return false, apply.Conflict("name", "there is a secret %s already", apply.Quote(s.Name))
	case !found && len(n.secrets) >= maxSecrets:
		return false, apply.Invalid("name", "%d secrets already: at most %d", len(n.secrets), maxSecrets)
	}
	n.secrets = slices.Clone(n.secrets)
	if found {
		n.secrets[i] = s
	} else {
		n.secrets = slices.Insert(n.secrets, i, s)
	}
	return true, nil
}

// DropSecret removes a secret.
func (n *Nodes) RemoveSecret(name string) {
	n.secrets = slices.DeleteFunc(slices.Clone(n.secrets), func(s Secret) bool { return s.Name == name })
}

// DropSecrets removes the secrets whose names begin with a text.
func (n *Nodes) RemoveSecretsWithPrefix(prefix string) {
	n.secrets = slices.DeleteFunc(slices.Clone(n.secrets), func(s Secret) bool { return strings.HasPrefix(s.Name, prefix) })
}

// Reseal replaces a secret by the same under another key-encryption key, if it still begins with old. The empty name stands for the CA's key.
func (n *Nodes) Reseal(name string, old, sealed []byte) bool {
	matches := func(current []byte) bool { return len(current) == len(sealed) && bytes.HasPrefix(current, old) }
	if name == "" {
		if !matches(n.authority.SealedKey) {
			return false
		}
		n.authority.SealedKey = sealed
		return true
	}
	i, ok := n.findSecret(name)
	if !ok || !matches(n.secrets[i].Sealed) {
		return false
	}
	n.secrets = slices.Clone(n.secrets)
	n.secrets[i].Sealed = sealed
	return true
}

// CookieSecrets are the secrets of DNS cookies.
func (n *Nodes) CookieSecrets() CookieSecrets { return n.cookies }

// SetCookieSecret makes a secret the current one.
func (n *Nodes) SetCookieSecret(w apply.Writer, c SetCookieSecret) (changed bool, r *apply.Rejection) {
	current := n.cookies
	switch {
	case c.Secret == zone.CookieSecret{}:
		return false, apply.Invalid("secret", "a secret of zeroes: want 16 random bytes")
	case c.Secret == current.Current:
		return false, nil
	case c.Secret == current.Previous:
		return false, apply.Invalid("secret", "the secret before this one: want 16 random bytes")
	case current.RotatedAt != 0 && w.Time() < current.RotatedAt+minCookieRotationInterval:
		return false, apply.TooEarly("secret", current.RotatedAt+minCookieRotationInterval, "a secret that is %d s old: cookies made with the one before it still count", w.Time()-current.RotatedAt)
	}
	n.cookies = CookieSecrets{Current: c.Secret, RotatedAt: w.Time(), Previous: current.Current}
	return true, nil
}

// soundSecrets says whether what a snapshot holds could have been applied.
func validSecrets(list []Secret) bool {
	for i, s := range list {
		if apply.CheckID("name", s.Name) != nil || len(s.Sealed) < keys.SealedOverhead || len(s.Sealed) > maxSealedSecretSize || i > 0 && list[i-1].Name >= s.Name {
			return false
		}
	}
	return len(list) <= maxSecrets
}
