package state

import (
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
)

func TestWebhookFiltersByType(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	before, _ := f.st.AuditLog().Head()
	for _, c := range []Command{
		accounts.AddTenant{ID: "beta"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
		platform.PutPool{ID: "another", Spec: testPoolSpec()},
		newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "beta"),
	} {
		f.mustApply(c)
	}
	for _, c := range []struct {
		hook accounts.Webhook
		want string
	}{
		{accounts.Webhook{}, "tenant.updated domain.added"},
		{accounts.Webhook{Types: []string{"pool.*", "domain.added"}}, "domain.added"},
		{accounts.Webhook{Types: []string{"tenant.*"}}, "tenant.updated"},
	} {
		var got []string
		for e := range f.st.AuditLog().EventsAfter(before) {
			if c.hook.SubscribesToType(e.Type) {
				got = append(got, e.Type)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("events for types %q = %q, want %q", c.hook.Types, got, c.want)
		}
	}
}

// After a restore, event numbers continue from the end of the backup's log, and each receiver must
// be notified of that. A copy of a platform must notify nobody.
func TestRestoreResetsWebhookCursors(t *testing.T) {
	f := newFixture(t)
	f.mustApply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "old", URL: "https://hooks.example/old"}})
	f.mustApply(accounts.AddTenant{ID: "later"})
	head, _ := f.st.AuditLog().Head()
	h, ok := mustRestore(t, f.st, f.now).Accounts().Webhook("old")
	if !ok || !h.RestoreNoticePending || h.LastDeliveredSeq != head || h.DisabledReason == "" {
		t.Errorf("webhook = %+v, want it disabled after event %d, with a pending notice of the restore", h, head)
	}
}

// If everything is lost, a new cluster recovers the domains with their IDs, and receivers still have
// the versions of the old one.
func TestNewClusterHasLaterVersion(t *testing.T) {
	versionOf := func(at int64, index uint64) string {
		st, _, _ := Empty().Apply(index, []Entry{{At: at, Command: bootstrapCommands()[0]}})
		return st.Version()
	}
	if lost, next := versionOf(startTime, 1000), versionOf(startTime+1, 1); next <= lost {
		t.Errorf("Version() = %s, want more than the lost cluster's %s", next, lost)
	}
}
