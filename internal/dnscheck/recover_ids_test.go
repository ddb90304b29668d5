package dnscheck

import (
	"testing"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

func TestKeyRecordFollowsAliasIntoPlatformZone(t *testing.T) {
	st, d := newTestDomain(t)
	payload := keystest.Pair(3).Payload()
	add := state.AddDomain{
		ID: state.ID{2}, Name: parseNameOrEmpty("other.test"), Mode: zone.ModeCNAME, Tenant: "acme", Pool: "default", KeyRecordExists: true,
		ActiveKeys: []keys.Material{{SealedForKeyID: 1, Algorithm: keys.RSA2048, Selector: "k1", Payload: payload, SealedPrivateKey: []byte("sealed"), Imported: true}},
	}
	st, results, _ := st.Apply(st.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: add}})
	if r := results[0].Rejection; r != nil {
		t.Fatalf("AddDomain rejected: %s: %s", r.Field, r.Message)
	}
	other, _ := st.Domain(add.ID)
	target := other.Targets.Keys[0].Name
	for _, tt := range []struct {
		name    string
		aliases []zone.Name
		want    string
	}{
		{"alias", []zone.Name{target}, payload},
		{"chain", []zone.Name{parseNameOrEmpty("keys.customer.test"), target}, payload},
		{"empty slot", []zone.Name{d.Targets.Keys[0].Name}, "v=DKIM1; k=rsa; p="},
		{"no such domain", []zone.Name{parseNameOrEmpty("gone.p-dns.test")}, ""},
	} {
		prober := fixedViewsProber{{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeOwnZone, Aliases: tt.aliases}}
		if got, err := LookupKeyRecord(t.Context(), prober, st, d, "resend"); got != tt.want || err != nil {
			t.Errorf("%s: LookupKeyRecord(resend) = %q, %v, want %q, nil", tt.name, got, err, tt.want)
		}
	}
}
