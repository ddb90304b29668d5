package keyring

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/keys/keystest"
)

// Each check tries the key of another domain, so one that cannot be opened is found in time.
func TestAKeyThatCannotBeOpenedIsFoundInTime(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	n.addDomain("b.customer.test.")
	check := func() string {
		n.sealer.tried = time.Time{}
		return n.SealingProblem()
	}
	for range 5 { // round and round
		if why := check(); why != "" {
			t.Fatal(why)
		}
	}
	c := n.c
	c.KEKs = keys.NewMemoryKEKs([32]byte{2})
	strange := &node{Keyring: New(c), t: t, machine: state.Empty()}
	strange.addDomain("alone.customer.test.")
	if why := n.DecryptionProblem(strange.machine); !strings.Contains(why, "cannot be opened") {
		t.Errorf("a backup of another cluster: %q", why)
	}
	strange.machine = n.machine
	d := strange.addDomain("c.customer.test.")
	n.machine = strange.machine
	found := 0
	for range 2 * n.machine.DomainCount() {
		if why := check(); strings.Contains(why, d.Name.String()) {
			found++
		}
	}
	if found == 0 {
		t.Error("the key of another cluster was not found")
	}
	if why := n.DecryptionProblem(state.Empty()); why != "" {
		t.Errorf("a backup without keys: %q", why)
	}
}

// withKEKs returns a Maker for the state of n whose version i+1 is derived from seeds[i].
func (n *node) withKEKs(seeds ...byte) *Keyring {
	var text []byte
	for i, seed := range seeds {
		key := [32]byte{seed}
		text = fmt.Appendln(text, i+1, base64.StdEncoding.EncodeToString(key[:]))
	}
	store, err := keys.ParseKEKs(text)
	must(n.t, err)
	c := n.c
	c.KEKs = store
	return New(c)
}

func (n *node) apply(c state.Command) {
	n.t.Helper()
	m, results, _ := n.machine.Apply(n.machine.Index()+1, []state.Entry{{At: time.Now().Unix(), Actor: "test", Command: c}})
	if r := results[0].Rejection; r != nil {
		n.t.Fatalf("Apply(%T) = %v", c, r)
	}
	n.machine = m
}

func (n *node) addRootSecret() {
	root, err := n.NewRootSecret(rand.Reader)
	must(n.t, err)
	n.apply(root)
}

func TestWrongKEKSealsNothing(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	n.addRootSecret()
	wrong := n.withKEKs(9)
	if wrong.SealingProblem() == "" || wrong.DecryptionProblem(n.machine) == "" {
		t.Errorf("without domains, SealingProblem() = %q and Opens() = %q, want problems", wrong.SealingProblem(), wrong.DecryptionProblem(n.machine))
	}
	d := n.addDomain("a.customer.test.")
	algorithms := []keys.Algorithm{keys.RSA2048}
	errs := make(map[string]error)
	_, _, errs["FirstKeys"] = wrong.GenerateInitialKeys(t.Context(), fairqueue.Flow{}, state.ID{1}, keys.UniqueSelectors, algorithms)
	_, errs["Import"] = wrong.SealImportedKey(d.ID, 9, "old", keystest.Pair(0))
	_, errs["SealSecret"] = wrong.SealSecret("other", []byte("secret"))
	_, errs["NewDomainID"] = wrong.NewDomainID(d.Name, "acme")
	_, errs["KEKVersion"] = wrong.KEKVersion()
	for name, err := range errs {
		if !errors.Is(err, ErrWrongKEK) {
			t.Errorf("%s() = %v, want %v", name, err, ErrWrongKEK)
		}
	}
}

// A node cannot check a new version until the leader has resealed the root secret.
func TestUncheckedKEKVersionIsNotUsed(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	n.addRootSecret()
	n.apply(state.SetKEK{Version: 2})
	s, err := n.withKEKs(1, 9).SealSecret("other", []byte("secret"))
	must(t, err)
	if _, err := n.withKEKs(1, 2).c.KEKs.Open(SecretBinding(s.Name), s.Sealed); err != nil {
		t.Errorf("Open() with the cluster's keys = %v, want nil", err)
	}
}

// After a restore without keys, the domains' keys are under another cluster's version 1.
func TestSealsAfterRestoreWithoutKeys(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	n.Keyring = n.withKEKs(9)
	n.addRootSecret()
	n.addDomain("b.customer.test.")
}

func TestRootSecretNeedsKEKOfAuthority(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	sealed, err := n.c.KEKs.Seal(rand.Reader, CABinding(), []byte("key"))
	must(t, err)
	n.apply(nodes.SetCA{CA: nodes.CA{Certificate: []byte("certificate"), SealedKey: sealed}})
	wrong := n.withKEKs(9)
	if _, err := wrong.NewRootSecret(rand.Reader); !errors.Is(err, ErrWrongKEK) {
		t.Errorf("NewRootSecret() = %v, want %v", err, ErrWrongKEK)
	}
	if wrong.SealingProblem() == "" {
		t.Error(`SealingProblem() = "", want a problem`)
	}
	n.addRootSecret()
}

func TestOpensVersionTriesDomainKeys(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	n.addDomain("a.customer.test.")
	for _, tt := range []struct {
		seeds   []byte
		version uint16
		want    bool
	}{{[]byte{1, 2}, 1, true}, {[]byte{1, 2}, 2, false}, {[]byte{9, 2}, 1, false}} {
		if got := CanOpenVersion(n.machine, n.withKEKs(tt.seeds...).c.KEKs, tt.version); got != tt.want {
			t.Errorf("OpensVersion(%v, %d) = %t, want %t", tt.seeds, tt.version, got, tt.want)
		}
	}
}
