package cli

import (
	"bytes"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state/health"
	"authd/state/platform"
)

func TestPrintProblemsNamesCommonCauseOnce(t *testing.T) {
	var out strings.Builder
	printProblems(&out, []api.DomainProblem{
		{Severity: api.SeverityBlocking, Message: "Silent.", Record: "a.test"},
		{Severity: api.SeverityWarning, Message: "Silent."},
		{Severity: api.SeverityWarning, Message: "Silent.", Record: "b.test"},
		{Severity: api.SeverityWarning, Message: "Stolen.", Record: "a.test"},
		{Severity: api.SeverityWarning, Message: "Stolen.", Record: "b.test"},
	})
	const want = "\nblocking: Silent.\nwarning: a.test: Stolen.\nwarning: b.test: Stolen.\n"
	if got := out.String(); got != want {
		t.Errorf("printProblems printed %q, want %q", got, want)
	}
}

// A domain whose records are gone is lost after three days, and must stay in the list.
func TestDomainListNeedsRepair(t *testing.T) {
	env := servertest.New(t)
	run := startAPI(t, env)
	env.SetDNSVerification(true)
	add := func(name string, results ...health.Result) api.Domain {
		d := env.AddDomain("acme", name, api.ModeCNAME)
		env.ObserveRecords(d, results...)
		return d
	}
	add("pending.example", health.Bad)
	add("unfinished.example", health.Good, health.Bad)
	flows := add("flows.example", health.Good)
	stopped := add("stopped.example", health.Good)
	env.RunKeyJobs()
	check := func(when, rows string) {
		t.Helper()
		want := `^DOMAIN .* SENDS +PROBLEM\n` + rows + `$`
		if got := run(ExitOK, "domain", "list", "--needs-repair"); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s, authd domain list --needs-repair printed\n%swant a match for %q", when, got, want)
		}
	}
	const flowsRow = `flows.example .* verified .* yes .*\n`
	for _, state := range []string{"verified", "lost"} {
		env.AdvanceTime(4 * 24 * time.Hour)
		env.RunKeyJobs()
		env.ObserveRecords(flows, health.Good, health.Good, health.Good, health.Bad) // only the keys remain
		env.ObserveRecords(stopped, health.Bad)
		check("while the domain is "+state, flowsRow+`stopped.example .* `+state+` .* no .*\n`)
	}
	env.ObserveRecords(stopped, health.Good)
	check("after the repair", flowsRow)
}

func TestFormatSendsWithOneBlockedFromDomain(t *testing.T) {
	d := api.Domain{CanSend: true, Problems: []api.DomainProblem{{Severity: api.SeverityBlocking}}}
	if got := formatSends(&d); got != "partly" {
		t.Errorf("formatSends(%+v) = %q, want partly", d, got)
	}
}

func TestDomainListRotationDue(t *testing.T) {
	env := servertest.New(t)
	run := startAPI(t, env)
	env.SetDNSVerification(true)
	add := func(tenant, name string, results ...health.Result) api.Domain {
		d := env.AddDomain(tenant, name, api.ModeCNAME)
		env.ObserveRecords(d, results...)
		return d
	}
	add("acme", "pending.example", health.Bad)
	env.ObserveRecords(add("acme", "one.example", health.Good), health.Good, health.Bad)
	ready := add("acme", "ready.example", health.Good)
	key := api.SecretString(keystest.Pair(keystest.NumPairs - 1).PKCS8())
	env.MustImport(api.ImportItem{
		Tenant: "globex", Domain: "imported.example", Mode: api.ModeCNAME, Pool: "default",
		ExistingKeys: []api.ExistingPrivateKey{{Selector: "old", PrivateKey: key}},
	})
	env.RunKeyJobs()
	firstDay := env.Now.UTC().Format(time.DateOnly)
	env.AdvanceTime(30 * 24 * time.Hour)
	add("acme", "young.example", health.Good)
	env.RunKeyJobs()
	env.AdvanceTime(70 * 24 * time.Hour) // no leader makes the switches

	const header = `^DOMAIN +TENANT +SIGNS SINCE +REASON\n`
	since := firstDay + `T\S+Z`
	imported := `imported.example +globex +` + since + ` \(imported\) +the next key has no working DNS record.*\n`
	one := `one.example +acme +` + since + ` +the next key has no working DNS record. k2._domainkey.one.example: .*\n`
	unknown := `ready.example +acme +` + since + ` +unknown.*authd domain verify ` + ready.ID + `\n`
	for filter, want := range map[string]string{
		"":                imported + one + unknown,
		"--tenant acme":   one + unknown,
		"--status ready":  unknown,
		"--state pending": "",
	} {
		args := strings.Fields("domain list --rotation-due " + filter)
		if got := run(ExitOK, args...); !regexp.MustCompile(header + want + "$").MatchString(got) {
			t.Errorf("authd %s printed\n%swant a match for %q", args, got, want)
		}
	}

	// The customer cannot repair the platform's zone.
	env.MustApply(platform.RecordZoneStatus{Apex: servertest.MustName("p-dns.test"), Unresolvable: true})
	const outage = `(?m)^ready.example .* the next key is in the platform zone p-dns.test, which does not resolve$`
	if got := run(ExitOK, "domain", "list", "--rotation-due"); !regexp.MustCompile(outage).MatchString(got) {
		t.Errorf("during an outage, authd domain list --rotation-due printed\n%swant a match for %q", got, outage)
	}
}

// Each algorithm has an active key, and they need not have started together.
func TestLateKeysShowOldestActiveKey(t *testing.T) {
	year := func(y int) time.Time { return time.Date(y, 1, 1, 0, 0, 0, 0, time.UTC) }
	row := formatLateKey(&api.Domain{Keys: []api.Key{
		{Stage: api.KeyRetired, Since: year(2021)},
		{Stage: api.KeyActive, Since: year(2024), Imported: true},
		{Stage: api.KeyActive, Since: year(2022)},
		{Stage: api.KeyActive, Since: year(2023)},
	}})
	if want := "\t2022-01-01T00:00:00Z\t"; !strings.Contains(row, want) {
		t.Errorf("formatLateKey() = %q, want %q in it", row, want)
	}
}

// An unset shell variable must not widen the command to everyone's domains.
func TestDomainRestoreRejectsEmptyFilter(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, flag := range []string{"--actor", "--tenant"} {
		out := run(ExitUsage, "domain", "restore", flag, "", "--within", "2h")
		if want := flag + " is empty"; !strings.Contains(out, want) {
			t.Errorf("authd domain restore with an empty %s printed %q, want %q in it", flag, out, want)
		}
	}
	run(ExitOK, "domain", "restore", "--actor", "local", "--tenant", "acme")
	run(ExitOK, "domain", "restore", "--within", "2h")
}

// Nothing stops a faulty application from deleting every domain, so one command must undo that.
func TestDomainRestoreUndoesOneActorsDeletions(t *testing.T) {
	env := servertest.New(t)
	left := env.AddDomain("globex", "left.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+left.ID, "")
	var deleted []api.Domain
	for i := range 120 { // more than one page of the list
		d := env.AddDomain([]string{"acme", "globex"}[i%2], fmt.Sprintf("c%d.example", i), api.ModeCNAME)
		if resp := env.DoAs("app", "DELETE", "/v1/domains/"+d.ID, ""); resp.Code != http.StatusOK {
			t.Fatalf("deletion %d = %d %s, want 200", i+1, resp.Code, resp.Body)
		}
		deleted = append(deleted, d)
	}
	app := servertest.Decode[api.Token](t, env.DoAs("app", "GET", "/v1/tokens/self", ""))
	wantOutput(t, startAPI(t, env)(ExitOK, "domain", "restore", "--actor", app.ID), "120 domains restored")
	for _, d := range deleted {
		if !env.CanSend(d) {
			t.Errorf("%s cannot send after the restore", d.Name)
		}
	}
	if got := env.GetDomainAs("admin", left.ID).State; got != api.DomainDeleting {
		t.Errorf("state of the domain that another token deleted = %s, want %s", got, api.DomainDeleting)
	}
}

func TestDomainRestoreRejectsNonPositiveWithin(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, flag := range []string{"--within=0s", "--within=-1h"} {
		out := run(ExitUsage, "domain", "restore", "--tenant", "acme", flag)
		if want := "--within must be positive"; !strings.Contains(out, want) {
			t.Errorf("authd domain restore %s printed %q, want %q in it", flag, out, want)
		}
	}
}

func TestDomainAddRequiresTenantOnceThereIsAnother(t *testing.T) {
	for _, other := range []string{"aaa", "zzz"} { // listed before and after default
		env := servertest.New(t)
		run := startAPI(t, env)
		for _, row := range strings.Split(strings.TrimSpace(run(ExitOK, "tenant", "list")), "\n")[1:] {
			run(ExitOK, "tenant", "delete", strings.Fields(row)[0], "--yes")
		}
		run(ExitOK, "domain", "add", "first.example")
		run(ExitOK, "domain", "add", "second.example")

		run(ExitOK, "tenant", "add", other)
		before := env.EncodedState()
		if out := run(ExitUsage, "domain", "add", "third.example"); !strings.Contains(out, "--tenant is required") {
			t.Errorf("domain add printed %q, want it to ask for --tenant", out)
		}
		if !bytes.Equal(env.EncodedState(), before) {
			t.Error("the refused domain add changed the state")
		}
		run(ExitOK, "domain", "add", "third.example", "--tenant", "default")
		run(ExitOK, "domain", "add", "fourth.example", "--tenant", other)
		if out := run(ExitOK, "domain", "list", "--tenant", "default"); strings.Count(out, ".example") != 3 {
			t.Errorf("the tenant default has these domains, want the first three:\n%s", out)
		}
	}
}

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

func TestAuditLogOfNewDomainHasOnlyTrueDates(t *testing.T) {
	env := servertest.New(t)
	env.SetDNSVerification(true)
	run := startAPI(t, env)
	run(ExitOK, "settings", "set", "--setup-base-url", "https://setup.acme.example", "--yes")
	run(ExitOK, "domain", "add", "shop.example", "--tenant", "acme")
	deletion := env.GetDomainAs("admin", "shop.example").DeleteAt.Format(time.DateOnly)
	log := run(ExitOK, "audit", "list", "--domain", "shop.example")
	if !strings.Contains(log, "setup link") {
		t.Fatalf("audit log = %s, want the setup link", log)
	}
	for _, date := range regexp.MustCompile(`\d{4}-\d\d-\d\d`).FindAllString(log, -1) {
		if date != env.Now.UTC().Format(time.DateOnly) && date != deletion {
			t.Errorf("the audit log has the date %s, want only today and %s:\n%s", date, deletion, log)
		}
	}
}

// The sender request decides whether the printed From domains, and the printed command, are right.
func TestDomainAddSaysFromWhereItSends(t *testing.T) {
	for _, tt := range []struct {
		name, mode, wantFrom string
		wantsCommand         bool
	}{
		{"shop.example", "cname", "shop.example", false},
		{"shop.example", "delegated", "shop.example", false},
		{"send.shop.example", "cname", "send.shop.example", false},
		{"send.shop.example", "delegated", "send.shop.example", true},
		{"news.shop.example", "delegated", "news.shop.example", false},
	} {
		e := servertest.New(t)
		e.SetDNSVerification(true)
		run := startAPI(t, e)
		out := run(ExitOK, "domain", "add", tt.name, "--tenant", "acme", "--mode", tt.mode)
		wantOutput(t, out, "(?m)^From domains: "+tt.wantFrom+"$")
		senders := []string{tt.wantFrom}
		command := regexp.MustCompile(`To send from shop.example too, run: authd (.*)`).FindStringSubmatch(out)
		if (command != nil) != tt.wantsCommand {
			t.Fatalf("%+v: domain add printed:\n%s", tt, out)
		}
		if command != nil {
			run(ExitOK, strings.Fields(command[1])...)
			senders = append(senders, "shop.example")
		}
		d := e.GetDomainAs("admin", tt.name)
		e.SetCustomerRecords(d, "")
		e.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
		e.RunKeyJobs()
		for _, from := range senders {
			if got := e.GetSender("admin", "acme", from); got.Action != api.ActionSend {
				t.Errorf("%+v: the sender for %s = %+v, want it to send", tt, from, got)
			}
		}
	}
}

// A name selects a deleted domain before another tenant's pending one, which the user probably means.
func TestDomainVerifyNamesOtherDomainsOfName(t *testing.T) {
	env := servertest.New(t)
	run := startAPI(t, env)
	deleted := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleted.ID, "")
	env.SetDNSVerification(true)
	env.AddDomain("acme", "news.shop.example", api.ModeCNAME)
	if got := run(ExitFailure, "domain", "verify", "shop.example"); strings.Contains(got, "TENANT") {
		t.Errorf("authd domain verify printed\n%swant no other domain", got)
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"heir"}`)
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		added := env.AddDomain("heir", "shop.example", mode)
		want := regexp.MustCompile(added.ID + ` +` + added.Name + ` +heir +pending\n`)
		for arg, isListed := range map[string]bool{"shop.example": true, "SHOP.example.": true, deleted.ID: false} {
			env.AdvanceTime(time.Minute) // for the tenant's limit on checks
			if got := run(ExitFailure, "domain", "verify", arg); want.MatchString(got) != isListed {
				t.Errorf("authd domain verify %s printed\n%swant a match for %q: %t", arg, got, want, isListed)
			}
		}
	}
}
