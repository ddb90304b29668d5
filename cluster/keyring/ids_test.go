package keyring

import (
	"path/filepath"
	"testing"

	"authd/cluster/state"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

func TestDomainIDAuthenticatesNameAndTenant(t *testing.T) {
	n := newTestKeyring(t, keystest.NewSource())
	parseName := func(text string) zone.Name {
		name, err := zone.ParseName(text)
		must(t, err)
		return name
	}
	path := filepath.Join(t.TempDir(), "kek")
	must(t, keystest.WriteKEKFile(path))
	loadKEKs := func(path string) {
		t.Helper()
		keks, err := keys.OpenKEKFile(path)
		must(t, err)
		n.config.KEKs = keks
	}
	checkProof := func(when string, id state.ID, name, tenant string, want DomainIDProof) {
		t.Helper()
		if got := n.VerifyDomainID(id, parseName(name), tenant); got != want {
			t.Errorf("%s: VerifyDomainID(%s, %s) = %s, want %s", when, name, tenant, got, want)
		}
	}
	loadKEKs(path)
	id, err := n.NewDomainID(parseName("send.customer.test."), "acme")
	must(t, err)
	if other, _ := n.NewDomainID(parseName("send.customer.test."), "acme"); other == id {
		t.Error("NewDomainID returned the same ID twice, want distinct IDs")
	}
	_, err = keys.AddKEKVersion(path)
	must(t, err)
	for _, when := range []string{"at once", "after a new key-encryption key"} {
		checkProof(when, id, "send.customer.test.", "acme", ProofTenant)
		checkProof(when, id, "send.customer.test.", "evil", ProofName)
		checkProof(when, id, "send.stranger.test.", "acme", ProofNone)
		checkProof(when, id, "customer.test.", "acme", ProofTenant) // the same domain in CNAME mode
		loadKEKs(path)
	}
	random, err := n.NewID()
	must(t, err)
	checkProof("a random ID", random, "send.customer.test.", "acme", ProofNone)
	otherPath := filepath.Join(t.TempDir(), "kek")
	must(t, keystest.WriteKEKFile(otherPath))
	loadKEKs(otherPath)
	checkProof("with another key-encryption key", id, "send.customer.test.", "acme", ProofNone)
}

// Customers copy IDs into their DNS, so every later release must be able to verify them. The
// expected ID was computed with Python's hmac module.
func TestDomainIDFormatIsPinned(t *testing.T) {
	kr := &Keyring{config: Config{KEKs: keystest.NewKEKs([32]byte{1})}}
	id, err := state.ParseID("aebagbafaz5wsfp7reiaxgdmpu")
	must(t, err)
	for _, text := range []string{"customer.test.", "send.customer.test."} {
		name, err := zone.ParseName(text)
		must(t, err)
		if got := kr.VerifyDomainID(id, name, "acme"); got != ProofTenant {
			t.Errorf("VerifyDomainID(%s, %s, acme) = %s, want %s", id, text, got, ProofTenant)
		}
	}
}
