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
	member := func(n int, votes, healthy bool) cluster.Status {
		id := fmt.Sprint("node-", n)
		return cluster.Status{Member: cluster.Member{ID: id, Address: id + ":7301", Voter: votes}, Healthy: healthy, Serving: healthy}
	}
	suspend := func(h *house, tenant string) {
		h.Must(http.StatusOK, "PATCH", "/v1/tenants/"+tenant, `{"suspended":true}`)
	}
	emergency := func(h *house) (id string) {
		h.ChecksDNS(true)
		h.Claim("acme", "one.example", "cname")
		h.Claim("acme", "two.example", "cname")
		pastedSeen := state.SeenRecord{Status: state.Found, Proves: true, Key: 1, Sum: 1}
		second := pastedSeen
		second.Key, second.Sum = 2, 2
		h.Saw("one.example", pastedSeen)
		h.Saw("two.example", pastedSeen, second)
		h.Later(2 * time.Hour)
		h.Confirm(h.Named("two.example").ID.String())
		h.Later(2 * time.Hour)
		r := h.Must(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"},"emergency":true,"old":"revoke","reason":"stolen"}`)
		h.AdvanceRotations()
		return servertest.Read[api.FleetRotation](h, r).ID
	}
	saved := func(h *house, ago time.Duration) {
		h.OwnBackups, h.Peers[0].BackupAt, h.Peers[0].BackupKEK = true, h.Now.Add(-ago), 1
	}
	return []trouble{
		{"machines", api.Later, `^This is one machine\.`, func(*house) {}},
		{"machines", api.Later, `^While node-1 is off, DNS works`, func(h *house) { h.Peers = append(h.Peers, member(2, false, true)) }},
		{"node_silent", api.Soon, `If one more voter fails, nothing can be changed\.`, func(h *house) {
			h.Peers = append(h.Peers, member(2, true, true), member(3, true, false))
		}},
		{"node_silent", api.Soon, `node-3 does not answer at node-3:7301\. If you remove it, node-4 votes\.$`, func(h *house) {
			h.Peers = append(h.Peers, member(2, true, true), member(3, true, false), member(4, false, true))
		}},
		{"backup", api.Later, `^No running node knows of a backup\.$`, func(h *house) { h.OwnBackups = true }},
		{"backup", api.Soon, `^No running node knows of a backup\.$`, func(h *house) { h.OwnBackups = true; h.Live("acme", "send.a.example") }},
		{"backup", api.Soon, `^The last backup is from 2027-01-14\.$`, func(h *house) { saved(h, 30*time.Hour) }},
		{"backup_key", api.Soon, `needs version 1 of the key-encryption key, and the next one needs version 2\.$`, func(h *house) {
			saved(h, 29*time.Hour)
			h.Apply(state.SetKEK{Version: 2})
		}},
		{"tenant_suspended", api.Now, `^The tenant acme .* 10 domains \((send\.c\d\.example, ){3}…\)\.$`, func(h *house) {
			for i := range apiserver.SuspendedLeast {
				h.Live("acme", fmt.Sprintf("send.c%d.example", i))
			}
			suspend(h, "acme")
		}},
		{"tenant_suspended", api.Now, `^10 tenants \(t0, t1, t2, …\) are suspended, so nobody signs for 10 domains\.$`, func(h *house) {
			for i := range apiserver.SuspendedLeast {
				tenant := fmt.Sprint("t", i)
				h.Must(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
				h.Live(tenant, "send."+tenant+".example")
				suspend(h, tenant)
			}
		}},
		{"emergency_waits", api.Now, `^Stolen keys still sign for 1 domain \(one\.example\)\.$`, func(h *house) { emergency(h); h.Later(3 * time.Hour) }},
		{"compromised_keys", api.Soon, `compromised keys of 2 domains .* until the customer deletes the TXT record`, func(h *house) { emergency(h) }},
		{"keys_need_records", api.Later, `at 1 domain \(one\.example\)\.`, func(h *house) { emergency(h) }},
		{"rotation_paused", api.Soon, `is paused`, func(h *house) {
			h.Must(http.StatusOK, "PATCH", "/v1/rotations/"+emergency(h), `{"state":"paused"}`)
		}},
		{"webhook", api.Soon, `has rejected events\. The webhook is failing\.$`, func(h *house) {
			w := servertest.Read[api.MadeWebhook](h, h.Must(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"http://127.0.0.1:9/"}`)).Webhook
			h.Apply(accounts.NoteDeliveries{Places: []accounts.WebhookPlace{{ID: w.ID, After: w.After, FailingSince: h.At}}})
		}},
		{"mail_server_silent", api.Soon, `^The mail server 192\.0\.2\.25 has not asked`, func(h *house) {
			h.AddMailServers()
			h.MailServers[0].CurrentAt = h.At
			h.Later(11 * time.Minute)
		}},
		{"no_mail_server", api.Soon, `^No mail server has asked`, func(h *house) { h.Live("acme", "send.a.example") }},
		{"token", api.Soon, `\(mx1\) expires on`, func(h *house) {
			h.Grant(accounts.AccessToken{Scope: accounts.ScopeSigner, Note: "mx1", ExpiresAt: h.At + 15*24*3600})
			h.Later(48 * time.Hour)
		}},
		{"no_connector", api.Soon, `the mail vendor ses, and no connector`, func(h *house) {
			h.Must(http.StatusOK, "PATCH", "/v1/pools/default", `{"vendor":"ses"}`)
			h.Claim("acme", "a.example", "cname")
		}},
		{"connector_silent", api.Soon, `ses-eu has been silent`, func(h *house) { h.ConnectorReports("ses-eu", ""); h.Later(time.Hour) }},
		{"vendor_account", api.Soon, `refuses the access key`, func(h *house) { h.ConnectorReports("ses-eu", api.AccountKeyRefused) }},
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
				h.Peers[0].Wrong = []cluster.Wrong{{Code: code, Message: "it is broken"}}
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
			h.ChecksDNS(true)
			w := h.entry(c.code)
			if !regexp.MustCompile(c.message).MatchString(w.Message) || c.urgency != "" && w.Urgency != c.urgency || w.Urgency == "" || w.Do == "" || w.Who == "" || w.Since == nil {
				t.Errorf("%+v, want %s %s", w, c.urgency, c.message)
			}
			h.shownAlike(w)
		})
	}
}

// entry is the first one in the list with a code.
func (h *house) entry(code string) api.Wrong {
	h.Helper()
	list := servertest.Read[api.WrongList](h, h.Must(http.StatusOK, "GET", "/v1/wrong", "")).Items
	at := slices.IndexFunc(list, func(w api.Wrong) bool { return w.Code == code })
	if at < 0 {
		h.Fatalf("the list has no %s: %+v", code, list)
	}
	return list[at]
}

// shownAlike wants an entry in the metric and in the console, which writes times for its reader.
func (h *house) shownAlike(w api.Wrong) {
	h.Helper()
	if line := fmt.Sprintf("authd_wrong{code=%q,do=%q,of=%q,urgency=%q} 1", w.Code, w.Do, w.Of, w.Urgency); !h.Metric(line) {
		h.Errorf("the metrics lack %s", line)
	}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	overview := desk.open("GET", "/", nil)
	for _, part := range regexp.MustCompile(`\S+T\S+Z`).Split(w.Message+" "+w.Do, -1) {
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
	h.ChecksDNS(true)
	h.Claim("acme", "one.example", "cname")
	h.Saw("one.example", state.SeenRecord{Status: state.Found, Proves: true, Key: 1, Sum: 1}, state.SeenRecord{Status: state.Found, Proves: true, Key: 2, Sum: 2})
	h.Later(2 * time.Hour)
	h.Confirm(h.Named("one.example").ID.String())
	h.Later(2 * time.Hour)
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
