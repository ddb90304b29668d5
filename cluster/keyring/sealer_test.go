package keyring

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/nodes"
)

// Each check opens a key of a different domain, so a key that cannot be opened is eventually found.
func TestCheckSealingFindsUndecryptableKey(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	n.addDomain("b.customer.test.")
	check := func() error {
		n.lastCheckAt = time.Time{}
		return n.CheckSealing()
	}
	for range 5 {
		// Cycle through all domains more than once.
		if err := check(); err != nil {
			t.Fatalf("CheckSealing() = %v, want nil", err)
		}
	}
	c := n.config
	c.KEKs = keystest.NewKEKs([32]byte{2})
	foreign := &testKeyring{Keyring: New(c), t: t, st: n.st}
	d := foreign.addDomain("c.customer.test.")
	n.st = foreign.st
	found := 0
	for range 2 * n.st.DomainCount() {
		if err := check(); err != nil && strings.Contains(err.Error(), d.Name.String()) {
			found++
		}
	}
	if found == 0 {
		t.Error("CheckSealing never named the domain sealed with a foreign KEK, want it reported")
	}
}

// withKEKs returns a Keyring for the state of n whose KEK version i+1 is derived from seeds[i].
func (n *testKeyring) withKEKs(seeds ...byte) *Keyring {
	var text []byte
	for i, seed := range seeds {
		key := [32]byte{seed}
		text = fmt.Appendln(text, i+1, base64.StdEncoding.EncodeToString(key[:]))
	}
	store, err := keys.ParseKEKs(text)
	must(n.t, err)
	c := n.config
	c.KEKs = store
	return New(c)
}

func (n *testKeyring) apply(c state.Command) {
	n.t.Helper()
	next, results, _ := n.st.Apply(n.st.Index()+1, []state.Entry{{At: time.Now().Unix(), Actor: "test", Command: c}})
	if r := results[0].Rejection; r != nil {
		n.t.Fatalf("Apply(%T) = %v, want no rejection", c, r)
	}
	n.st = next
}

func (n *testKeyring) addRootSecret() {
	root, err := n.NewRootSecret(rand.Reader)
	must(n.t, err)
	n.apply(root)
}

func TestWrongKEKSealsNothing(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addRootSecret()
	wrongKEK := n.withKEKs(9)
	if wrongKEK.CheckSealing() == nil {
		t.Error("without domains, CheckSealing() = nil, want an error")
	}
	d := n.addDomain("a.customer.test.")
	algorithms := []keys.Algorithm{keys.RSA}
	errs := make(map[string]error)
	_, errs["GenerateKeys"] = wrongKEK.GenerateKeys(t.Context(), state.ID{1}, algorithms, false)
	_, errs["SealImportedKey"] = wrongKEK.SealImportedKey(d.ID, keystest.Pair(0))
	_, errs["SealSecret"] = wrongKEK.SealSecret("other", []byte("secret"))
	_, errs["KEKVersion"] = wrongKEK.SealingKEKVersion()
	for name, err := range errs {
		if !errors.Is(err, ErrWrongKEK) {
			t.Errorf("%s() = %v, want %v", name, err, ErrWrongKEK)
		}
	}
}

// The API reports any other error as an internal one.
func TestWrongKEKOpensNothing(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addRootSecret()
	if _, err := n.withKEKs(9).DerivedKey("test"); !errors.Is(err, ErrWrongKEK) {
		t.Errorf("DerivedKey() = %v, want %v", err, ErrWrongKEK)
	}
	d := n.addDomain("a.customer.test.")
	k := d.SigningKeys()[0].Key
	if _, err := n.withKEKs(9).OpenKey(d, k); !errors.Is(err, ErrWrongKEK) {
		t.Errorf("OpenKey() = %v, want %v", err, ErrWrongKEK)
	}
}

// A node cannot check a new version until the leader has resealed the root secret.
func TestUncheckedKEKVersionIsNotUsed(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addRootSecret()
	n.apply(state.SetKEK{Version: 2})
	s, err := n.withKEKs(1, 9).SealSecret("other", []byte("secret"))
	must(t, err)
	if _, err := n.withKEKs(1, 2).config.KEKs.Open(SecretSealBinding(s.Name), s.Sealed); err != nil {
		t.Errorf("Open() with the cluster's keys = %v, want nil", err)
	}
}

// After a restore without keys, the domains' keys are sealed with another cluster's KEK version 1.
// That must not prevent sealing new keys.
func TestSealsAfterRestoreWithoutKeys(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	n.Keyring = n.withKEKs(9)
	n.addRootSecret()
	n.addDomain("b.customer.test.")
}

func TestRootSecretRequiresKEKThatOpensCA(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	sealed, err := n.config.KEKs.Seal(rand.Reader, CASealBinding(), []byte("key"))
	must(t, err)
	n.apply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: sealed}})
	wrongKEK := n.withKEKs(9)
	if _, err := wrongKEK.NewRootSecret(rand.Reader); !errors.Is(err, ErrWrongKEK) {
		t.Errorf("NewRootSecret() = %v, want %v", err, ErrWrongKEK)
	}
	if wrongKEK.CheckSealing() == nil {
		t.Error("CheckSealing() = nil, want an error")
	}
	n.addRootSecret()
}

func TestCanOpenVersionTriesDomainKeys(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	for _, tt := range []struct {
		seeds   []byte
		version uint16
		want    bool
	}{{[]byte{1, 2}, 1, true}, {[]byte{1, 2}, 2, false}, {[]byte{9, 2}, 1, false}} {
		if got := CanOpenKEKVersion(n.st, n.withKEKs(tt.seeds...).config.KEKs, tt.version); got != tt.want {
			t.Errorf("CanOpenKEKVersion(%v, %d) = %t, want %t", tt.seeds, tt.version, got, tt.want)
		}
	}
}
