package cli

import (
	"regexp"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/health"
)

// A migrated customer's CNAMEs point to the operator's old zone. If the operator has forgotten to
// point those names to authd, the customer has nothing to repair. A customer who pasted the key
// does have CNAMEs to add, and may mistype them. A missing CNAME is the customer's to add, too.
func TestLateKeysNameUnfinishedImport(t *testing.T) {
	env := servertest.New(t)
	run := startAPI(t, env)
	env.SetDNSVerification(true)
	// add imports a domain. A check then finds the key at the selector mk1, and the advice at each
	// other record.
	add := func(item api.ImportItem, key int, advice health.Advice) {
		item.Tenant, item.Mode, item.Pool = "acme", api.ModeCNAME, "default"
		private := api.SecretString(keystest.Pair(key).PKCS8())
		item.ExistingKeys = []api.ExistingPrivateKey{{Selector: "mk1", PrivateKey: private}}
		d := env.StoredDomain(env.MustImport(item).ID)
		check := health.Check{CountsAtOnce: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
		for _, r := range env.State().CheckedRecords(d) {
			f := health.Finding{Subject: r.Subject, Result: health.Bad, Advice: advice}
			if slot, ok := d.SlotOf(r); ok && slot.Selector == "mk1" {
				f = health.Finding{Subject: r.Subject, Result: health.Good, CopyOf: health.HashKey(slot.Key.Payload)}
			}
			check.Findings = append(check.Findings, f)
		}
		env.MustApply(state.NewDNSCheck(d, check))
		if view := env.GetDomainAs("admin", item.Domain); !view.HasProblem("import_unfinished") {
			t.Fatalf("%s lacks the problem import_unfinished", item.Domain)
		}
	}
	add(api.ImportItem{Domain: "forgotten.example", DKIMSelectors: []string{"mk1", "mk2"}},
		keystest.NumPairs-1, health.Advice{Code: "value-outdated", Observed: "mk2.forgotten.old.test"})
	add(api.ImportItem{Domain: "pasted.example"}, keystest.NumPairs-2, health.Advice{Code: health.CodeRecordMissing})
	add(api.ImportItem{Domain: "typo.example"}, keystest.NumPairs-3, health.Advice{
		Code: "value-without-trailing-dot", Observed: "k1.p-dns.test.typo.example",
	})
	add(api.ImportItem{Domain: "missing.example", DKIMSelectors: []string{"mk1", "mk2"}},
		keystest.NumPairs-4, health.Advice{Code: health.CodeRecordMissing})
	env.RunKeyJobs()
	env.AdvanceTime(100 * 24 * time.Hour)

	got := run(ExitOK, "domain", "list", "--rotation-due")
	for _, want := range []string{
		`(?m)^forgotten.example .*\. mk2\S+: A key record of forgotten.example does not lead to authd yet`,
		`(?m)^pasted.example .*\. k1\S+: We have not found this record`,
		`(?m)^typo.example .*\. k1\S+: Your DNS panel added`,
		`(?m)^missing.example .*\. mk2\S+: We have not found this record`,
	} {
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("authd domain list --rotation-due printed\n%swant a match for %q", got, want)
		}
	}
}
