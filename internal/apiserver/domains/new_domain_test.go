package domains

import (
	"testing"

	"authd/keys"
	"authd/zone"
)

// The list names.dkim is grouped by algorithm. A key in another algorithm's slot would sign with a
// selector that the customer never published for it.
func TestImportSelectorRejectsWrongAlgorithm(t *testing.T) {
	c := newDomainRequest{poolAlgorithms: []keys.Algorithm{keys.RSA2048, keys.Ed25519}}
	c.Mode = zone.ModeCNAME
	c.CustomerNames.DKIMSelectors = []string{"r1", "r2", "e1", "e2"}
	if slot, err := c.importSelector("e2", keys.Ed25519); err != nil || slot != keys.SlotLabel(keys.Ed25519, 2) {
		t.Errorf("importSelector(e2, Ed25519) = %q, %v, want the second Ed25519 slot", slot, err)
	}
	if slot, err := c.importSelector("e2", keys.RSA2048); err == nil {
		t.Errorf("importSelector(e2, RSA2048) = %s, want an error", slot)
	}
}
