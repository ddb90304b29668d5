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
	key := keys.Material{SealedForKeyID: 1, Algorithm: keys.RSA2048, Selector: "k3", Payload: payload, Imported: true, PublicOnly: true}
	st, results, _ := st.Apply(st.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: state.ImportKey{Domain: d.ID, Material: key}}})
	if r := results[0].Rejection; r != nil {
		t.Fatalf("ImportKey rejected: %s: %s", r.Field, r.Message)
	}
	d, _ = st.Domain(d.ID)
	wildcard, _ := d.DKIMWildcardRecord()
	for _, tt := range []struct {
		name    string
		aliases []zone.Name
		want    string
	}{
		{"wildcard", []zone.Name{wildcard.Target}, payload},
		{"chain", []zone.Name{parseNameOrEmpty("keys.customer.test"), wildcard.Target}, payload},
		{"empty slot", []zone.Name{d.Targets.Keys[0].Name}, "v=DKIM1; k=rsa; p="},
		{"no such domain", []zone.Name{parseNameOrEmpty("gone.p-dns.test")}, ""},
	} {
		prober := fixedViewsProber{{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeOwnZone, Aliases: tt.aliases}}
		if got, err := LookupKeyRecord(t.Context(), prober, st, d, "resend"); got != tt.want || err != nil {
			t.Errorf("%s: LookupKeyRecord(resend) = %q, %v, want %q, nil", tt.name, got, err, tt.want)
		}
	}
}
