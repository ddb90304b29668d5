package keyring

import (
	"path/filepath"
	"testing"

	"authd/cluster/state"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

func TestIDProvesForWhichNameAndTenantItWasMade(t *testing.T) {
	n := newNode(t, keystest.NewSource())
	host := func(text string) zone.Name {
		name, err := zone.ParseName(text)
		must(t, err)
		return name
	}
	path := filepath.Join(t.TempDir(), "kek")
	must(t, keys.CreateKEKFile(path, n.c.Random))
	open := func(path string) {
		t.Helper()
		keks, err := keys.OpenKEKFile(path)
		must(t, err)
		n.c.KEKs, n.sealer.c.KEKs = keks, keks
	}
	proves := func(when string, id state.ID, name, tenant string, want IDProof) {
		t.Helper()
		if got := n.VerifyDomainID(id, host(name), tenant); got != want {
			t.Errorf("%s: to %s of %s, the ID proves %s, want %s", when, name, tenant, got, want)
		}
	}
	open(path)
	id, err := n.NewDomainID(host("send.customer.test."), "acme")
	must(t, err)
	if other, _ := n.NewDomainID(host("send.customer.test."), "acme"); other == id {
		t.Error("two domains have one ID")
	}
	_, err = keys.AddKEKVersion(path)
	must(t, err)
	for _, when := range []string{"at once", "after a new key-encryption key"} {
		proves(when, id, "send.customer.test.", "acme", provesTenant)
		proves(when, id, "send.customer.test.", "evil", provesName)
		proves(when, id, "send.stranger.test.", "acme", provesNothing)
		proves(when, id, "customer.test.", "acme", provesTenant) // with CNAMEs, this customer's domain
		open(path)
	}
	random, err := n.NewID()
	must(t, err)
	proves("a random ID", random, "send.customer.test.", "acme", provesNothing)
	lost := filepath.Join(t.TempDir(), "kek")
	must(t, keys.CreateKEKFile(lost, n.c.Random))
	open(lost)
	proves("with another key-encryption key", id, "send.customer.test.", "acme", provesNothing)
}
