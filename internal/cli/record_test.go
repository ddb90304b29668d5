package cli

import (
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestClaimDoesNotCaptureRecordEdits(t *testing.T) {
	fixture := servertest.New(t)
	owner := fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.SetDNSVerification(true)
	claim := fixture.AddDomain("globex", "shop.send.a.example", api.ModeDelegated)
	pending := fixture.AddDomain("globex", "send.b.example", api.ModeDelegated)
	run := startAPI(t, fixture)
	for _, tt := range []struct{ name, value, wantDomain, wantPrefix string }{
		{claim.Name, "192.0.2.101", owner.ID, ""},
		{claim.ID, "192.0.2.102", claim.ID, "; not served: "},
		{pending.Name, "192.0.2.103", pending.ID, "; not served: "},
	} {
		run(ExitOK, "record", "set", "www."+tt.name, "A", tt.value)
		wantOutput(t, run(ExitOK, "record", "list", tt.wantDomain), `(?m)^`+tt.wantPrefix+`www\..* `+tt.value+`$`)
	}
}
