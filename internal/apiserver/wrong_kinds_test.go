package apiserver_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// trouble brings an entry about. says is a regular expression for its sentence.
type trouble struct {
	code, urgency, message string
	bring                  func(*house)
}

// troublesOfTheData are those that no node says: the list finds them itself.
func troublesOfTheData() []trouble {
	member := func(n int, votes, healthy bool) cluster.MemberStatus {
		id := fmt.Sprint("node-", n)
		return cluster.MemberStatus{Member: cluster.Member{ID: id, Address: id + ":7301", Voter: votes}, Healthy: healthy, Serving: healthy}
	}
	suspend := func(h *house, tenant string) {
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+tenant, `{"suspended":true}`)
	}
	emergency := func(h *house) (id string) {
		h.SetVerification(true)
		h.AddDomain("acme", "one.example", "cname")
		h.AddDomain("acme", "two.example", "cname")
		pastedSeen := state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 1, TXTKeyChecksum: 1}
		second := pastedSeen
		second.TXTKeyID, second.TXTKeyChecksum = 2, 2
		h.ObserveDKIMRecords("one.example", pastedSeen)
		h.ObserveDKIMRecords("two.example", pastedSeen, second)
		h.AdvanceTime(2 * time.Hour)
		h.ConfirmStandbys(h.DomainByName("two.example").ID.String())
		h.AdvanceTime(2 * time.Hour)
		r := h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old":"revoke","reason":"stolen"}`)
		h.AdvanceRotations()
		return servertest.Decode[api.BulkRotation](h, r).ID
	}
	saved := func(h *house, ago time.Duration) {
		h.NoDefaultBackup, h.Members[0].LastBackupAt, h.Members[0].BackupKEKVersion = true, h.Now.Add(-ago), 1
	}
	return []trouble{
		{"machines", api.UrgencyLater, `^This is one machine\.`, func(*house) {}},
		{"machines", api.UrgencyLater, `^While node-1 is off, DNS works`, func(h *house) { h.Members = append(h.Members, member(2, false, true)) }},
		{"node_silent", api.UrgencySoon, `If one more voter fails, nothing can be changed\.`, func(h *house) {
			h.Members = append(h.Members, member(2, true, true), member(3, true, false))
		}},
		{"node_silent", api.UrgencySoon, `node-3 does not answer at node-3:7301\. If you remove it, node-4 votes\.$`, func(h *house) {
			h.Members = append(h.Members, member(2, true, true), member(3, true, false), member(4, false, true))
		}},
		{"backup", api.UrgencyLater, `^No running node knows of a backup\.$`, func(h *house) { h.NoDefaultBackup = true }},
		{"backup", api.UrgencySoon, `^No running node knows of a backup\.$`, func(h *house) { h.NoDefaultBackup = true; h.AddDelegatedDomain("acme", "send.a.example") }},
		{"backup", api.UrgencySoon, `^The last backup is from 2027-01-14\.$`, func(h *house) { saved(h, 30*time.Hour) }},
		{"backup_key", api.UrgencySoon, `needs version 1 of the key-encryption key, and the next one needs version 2\.$`, func(h *house) {
			saved(h, 29*time.Hour)
			h.MustApply(state.SetKEK{Version: 2})
		}},
		{"tenant_suspended", api.UrgencyNow, `^The tenant acme .* 10 domains \((send\.c\d\.example, ){3}…\)\.$`, func(h *house) {
			for i := range apiserver.SuspendedLeast {
				h.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
			}
			suspend(h, "acme")
		}},
		{"tenant_suspended", api.UrgencyNow, `^10 tenants \(t0, t1, t2, …\) are suspended, so nobody signs for 10 domains\.$`, func(h *house) {
			for i := range apiserver.SuspendedLeast {
				tenant := fmt.Sprint("t", i)
				h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
				h.AddDelegatedDomain(tenant, "send."+tenant+".example")
				suspend(h, tenant)
			}
		}},
		{"emergency_waits", api.UrgencyNow, `^Stolen keys still sign for 1 domain \(one\.example\)\.$`, func(h *house) { emergency(h); h.AdvanceTime(3 * time.Hour) }},
		{"compromised_keys", api.UrgencySoon, `compromised keys of 2 domains .* until the customer deletes the TXT record`, func(h *house) { emergency(h) }},
		{"keys_need_records", api.UrgencyLater, `at 1 domain \(one\.example\)\.`, func(h *house) { emergency(h) }},
		{"rotation_paused", api.UrgencySoon, `is paused`, func(h *house) {
			h.MustDo(http.StatusOK, "PATCH", "/v1/rotations/"+emergency(h), `{"state":"paused"}`)
		}},
		{"webhook", api.UrgencySoon, `has rejected events\. The webhook is failing\.$`, func(h *house) {
			w := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"http://127.0.0.1:9/"}`)).Webhook
			h.MustApply(accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: w.ID, After: w.After, FailingSince: h.ClusterTime}}})
		}},
		{"mail_server_silent", api.UrgencySoon, `^The mail server 192\.0\.2\.25 has not asked`, func(h *house) {
			h.AddMailServers()
			h.SignerStatuses[0].SyncedAt = h.ClusterTime
			h.AdvanceTime(11 * time.Minute)
		}},
		{"no_mail_server", api.UrgencySoon, `^No mail server has asked`, func(h *house) { h.AddDelegatedDomain("acme", "send.a.example") }},
		{"token", api.UrgencySoon, `\(mx1\) expires on`, func(h *house) {
			h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "mx1", ExpiresAt: h.ClusterTime + 15*24*3600})
			h.AdvanceTime(48 * time.Hour)
		}},
		{"no_connector", api.UrgencySoon, `the mail vendor ses, and no connector`, func(h *house) {
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"vendor":"ses"}`)
			h.AddDomain("acme", "a.example", "cname")
		}},
		{"connector_silent", api.UrgencySoon, `ses-eu has been silent`, func(h *house) { h.ReportVendorAccount("ses-eu", ""); h.AdvanceTime(time.Hour) }},
		{"vendor_account", api.UrgencySoon, `refuses the access key`, func(h *house) { h.ReportVendorAccount("ses-eu", api.AccountKeyRejected) }},
	}
}

// Each code has its sentence, its urgency, what to do, and a test that brings it about. The API, the console and the metric show the same.
// "authd status" prints what the API gives: TestTwentyTroubles compares that in the built program.
func TestEveryCodeIsExplainedAndTried(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	troubles := troublesOfTheData()
	sections, runbook := apiserver.WrongSections(), sources(t, "../../docs/runbook.md")
	tests := sources(t, "../../cluster/*_test.go", "../../cluster/*/*_test.go", "../leader/*_test.go", "reports/*_test.go", "../../internal/dmarc/*/*_test.go", "../../internal/dnscheck/*_test.go", "health_test.go", "ready_test.go", "../../internal/e2e/*_test.go", "../../internal/cli/*_test.go")
	for code, section := range sections {
		if !strings.Contains(runbook, "# "+section+"\n") {
			t.Errorf("%s: the runbook has no section %q", code, section)
		}
		// A test of its own package brings it about. While there is a leader, the list does not believe a node that says "leader".
		if !slices.ContainsFunc(troubles, func(o trouble) bool { return o.code == code }) && code != "leader" {
			if !regexp.MustCompile(`[" ]` + code + `[" :,]`).MatchString(tests) {
				t.Errorf("no test brings about %q", code)
			}
			troubles = append(troubles, trouble{code, "", `^It is broken\.`, func(h *house) {
				h.Members[0].Issues = []cluster.Issue{{Code: code, Message: "it is broken"}}
			}})
		}
	}
	said := sources(t, "../../cluster/wrong.go", "../../cluster/silence.go", "../../internal/leader/*.go", "health.go", "wrong.go", "signing/accounts.go")
	for _, found := range regexp.MustCompile(`(?:Wrong\{Code: |\n\tadd\(|entry\(|request\.Cause\()"([a-z_]+)"`).FindAllStringSubmatch(said, -1) {
		if code := found[1]; sections[code] == "" && !slices.ContainsFunc(troubles, func(o trouble) bool { return o.code == code }) {
			t.Errorf("the program says %q, which is neither in wrongKinds nor among the troubles", code)
		}
	}
	shared := newHouse(t) // for what nodes say, which changes no data
	for _, c := range troubles {
		t.Run(c.code, func(t *testing.T) {
			h := shared
			if h.T = t; c.urgency != "" {
				h = newHouse(t)
			}
			c.bring(h)
			h.SetVerification(true)
			w := h.entry(c.code)
			if !regexp.MustCompile(c.message).MatchString(w.Message) || c.urgency != "" && w.Urgency != c.urgency || w.Urgency == "" || w.Remedy == "" || w.Responsible == "" || w.Since == nil {
				t.Errorf("%+v, want %s %s", w, c.urgency, c.message)
			}
			h.shownAlike(w)
		})
	}
}

// entry is the first one in the list with a code.
func (h *house) entry(code string) api.Issue {
	h.Helper()
	list := servertest.Decode[api.IssueList](h, h.MustDo(http.StatusOK, "GET", "/v1/wrong", "")).Items
	at := slices.IndexFunc(list, func(w api.Issue) bool { return w.Code == code })
	if at < 0 {
		h.Fatalf("the list has no %s: %+v", code, list)
	}
	return list[at]
}

// shownAlike wants an entry in the metric and in the console, which writes times for its reader.
func (h *house) shownAlike(w api.Issue) {
	h.Helper()
	if line := fmt.Sprintf("authd_wrong{code=%q,do=%q,of=%q,urgency=%q} 1", w.Code, w.Remedy, w.Subject, w.Urgency); !h.HasMetric(line) {
		h.Errorf("the metrics lack %s", line)
	}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	overview := desk.open("GET", "/", nil)
	for _, part := range regexp.MustCompile(`\S+T\S+Z`).Split(w.Message+" "+w.Remedy, -1) {
		if !strings.Contains(overview.text, part) {
			h.Errorf("the console lacks %q: %s", part, overview.text)
		}
	}
	if w.Code == "mail_server_silent" {
		if p := desk.open("GET", "/cluster", nil); strings.Count(p.text, "has not asked for changes") != 2 {
			h.Errorf("the row of the mail server does not say it: %s", p.text)
		}
	}
}

// sources is the text of all files that match.
func sources(t *testing.T, patterns ...string) string {
	t.Helper()
	var all strings.Builder
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("no files %s: %v", pattern, err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			all.Write(text)
		}
	}
	return all.String()
}

// Tenants can't read the list, so their overview says it itself.
func TestATenantSeesThatAStolenKeyIsStillInDNS(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	h.AddDomain("acme", "one.example", "cname")
	h.ObserveDKIMRecords("one.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 1, TXTKeyChecksum: 1}, state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 2, TXTKeyChecksum: 2})
	h.AdvanceTime(2 * time.Hour)
	h.ConfirmStandbys(h.DomainByName("one.example").ID.String())
	h.AdvanceTime(2 * time.Hour)
	if a := h.As("tenant:acme", "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old":"revoke","reason":"stolen"}`); a.Code != http.StatusAccepted {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	h.AdvanceRotations()
	desk := newDesk(h)
	desk.signIn(h.Tokens["tenant:acme"])
	if p := desk.open("GET", "/", nil); !strings.Contains(p.text, "until the customer deletes the TXT record") {
		t.Errorf("the overview: %s", p.text)
	}
}
