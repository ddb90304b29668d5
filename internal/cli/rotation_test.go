package cli

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/health"
)

func wantOutput(t *testing.T, out string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("output does not match %s:\n%s", pattern, out)
		}
	}
}

func TestEarlyRotationSaysUntilWhen(t *testing.T) {
	fixture := servertest.New(t)
	d := fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.RunKeyJobs()
	out := startAPI(t, fixture)(ExitOK, "domain", "rotate", d.Name)
	at := fixture.GetDomainAs("admin", d.ID).NextRotationAt
	wantOutput(t, out, "will rotate at "+formatTime(at)+": .*caches", `rsa +2048 +active`)
}

func TestRotationCanBeFollowedAndCanceled(t *testing.T) {
	fixture := servertest.New(t)
	d := fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.RunKeyJobs()
	run := startHandler(t, fixture, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fixture.Handler.ServeHTTP(w, r)
		if r.Method == "GET" && strings.HasPrefix(r.URL.Path, "/v1/rotations") {
			fixture.AdvanceTime(2 * time.Hour)
			fixture.RunKeyJobs()
		}
	}))
	run(ExitUsage, "rotation", "start")
	run(ExitUsage, "rotation", "start", d.Name, "--all")
	out := run(ExitOK, "rotation", "start", "--tenant", "acme")
	hints := regexp.MustCompile(`run: authd (.*)`).FindAllStringSubmatch(out, -1)
	if len(hints) != 2 {
		t.Fatalf("rotation start suggested %d commands, want 2:\n%s", len(hints), out)
	}
	wantOutput(t, run(ExitOK, strings.Fields(hints[1][1])...), d.Name)
	wantOutput(t, run(ExitOK, strings.Fields(hints[0][1])...), `switched 0 of 1`, `switched 1 of 1`, `State +finished`)

	id := strings.Fields(run(ExitOK, "rotation", "start", "--all"))[1]
	run(ExitOK, "rotation", "cancel", id)
	wantOutput(t, run(ExitOK, "rotation", "list"), id+` +canceled +no +all domains`, `finished +no +tenant acme`)
}

// Only the request for one emergency examines its domains, so a poll must not use it.
func TestFollowingEmergencyAsksForExposureOnlyTwice(t *testing.T) {
	fixture := servertest.New(t)
	fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.RunKeyJobs()
	var numRequests, numScans atomic.Int32
	run := startHandler(t, fixture, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fixture.Handler.ServeHTTP(w, r)
		if strings.HasPrefix(r.URL.Path, "/v1/rotations/") {
			numScans.Add(1)
		}
		if strings.HasPrefix(r.URL.Path, "/v1/rotations") && numRequests.Add(1) > 2 {
			fixture.AdvanceTime(2 * time.Hour)
			fixture.RunKeyJobs()
		}
	}))
	out := run(ExitOK, "rotation", "start-emergency", "--all", "--reason", "drill", "--follow")
	wantOutput(t, out, `Switched +1 of 1`, `Forged mail|no longer verify`)
	if n := numScans.Load(); n != 2 {
		t.Errorf("%d of %d requests asked for the exposure, want the first and the last", n, numRequests.Load())
	}
}

func TestRotationNamesPostponedAndCountsSkipped(t *testing.T) {
	fixture := servertest.New(t)
	fixture.SetDNSVerification(true)
	fixture.AddDomain("acme", "pending.example", api.ModeCNAME)
	stuck := fixture.AddDomain("acme", "stuck.example", api.ModeCNAME)
	fixture.ObserveRecords(stuck, health.Good)
	fixture.ObserveRecords(stuck, health.Good, health.Bad)
	fixture.RunKeyJobs()
	run := startAPI(t, fixture)
	id := strings.Fields(run(ExitOK, "rotation", "start", "--tenant", "acme"))[1]
	fixture.RunKeyJobs()
	wantOutput(t, run(ExitOK, "rotation", "show", id),
		`Switched +0 of 1 domain`, `Postponed +1,`, `Skipped +1 more`, `- stuck.example\n`)
}

func TestCommandsReportStolenKey(t *testing.T) {
	fixture := servertest.New(t)
	d := fixture.AddDelegatedDomain("acme", "send.a.example")
	fixture.RunKeyJobs()
	fixture.AdvanceTime(2 * time.Hour)
	fixture.AddMailServers()
	run := startAPI(t, fixture)
	// The key is revoked after 10 minutes, reaches all servers within 5, and is cached for 60.
	warning := "Forged mail may pass DKIM until " + formatTime(new(fixture.Now.Add(75*time.Minute+time.Second)))
	wantOutput(t, run(ExitOK, "rotation", "start-emergency", d.Name, "--reason", "stolen"), warning)
	wantOutput(t, run(ExitPartial, "status"), warning)
	wantOutput(t, run(ExitOK, "domain", "show", d.Name), "retired, stolen")
	wantOutput(t, run(ExitOK, "domain", "list", "--problem", "key_compromised"), d.Name)
	out := run(ExitOK, "rotation", "start-emergency", d.Name, "--all-keys", "--stop-signing", "--reason", "stolen")
	wantOutput(t, out, "Switched +0 of 1", "Mail has stopped", "- "+d.Name+", until 20")
}

func TestRevokeCompromisedAdminToken(t *testing.T) {
	fixture := servertest.New(t)
	add := func(parent, body string) api.CreatedToken {
		return servertest.Decode[api.CreatedToken](t, fixture.DoAs(parent, "POST", "/v1/tokens", body))
	}
	fixture.AdvanceTime(time.Hour)
	theft := fixture.Now.In(time.FixedZone("", 2*3600)).Format(time.RFC3339)
	stolen := add("admin", `{"role":"admin"}`)
	fixture.Tokens["stolen"] = string(stolen.Secret)
	child := add("stolen", `{"role":"staff"}`).Details.ID
	run := startAPI(t, fixture)
	command := []string{"token", "revoke-compromised", stolen.Details.ID}
	wantOutput(t, run(ExitFailure, command...), child, "Nothing was revoked", "--created-since TIME")
	add("admin", `{"role":"signer","enforces_from":true}`)
	before := fixture.State()
	out := run(ExitOK, append(command, "--created-since", theft)...)
	wantOutput(t, out, "are revoked too", "Older ones stay valid", "audit list --actor "+stolen.Details.ID, "secrets of webhooks")
	for token := range before.Accounts().Tokens() {
		want := 1
		if _, isValid := fixture.State().Accounts().Token(token.ID); isValid {
			want = 0
		}
		if got := strings.Count(out, "token "+token.ID+" revoked"); got != want {
			t.Errorf("the output calls the %s token %s revoked %d times, want %d:\n%s", token.Role, token.ID, got, want, out)
		}
	}
	if _, ok := fixture.State().Accounts().Token(child); ok {
		t.Error("the token that the thief created is still valid")
	}
}

func TestEmergencyForStandbyClaimsNoSwitch(t *testing.T) {
	fixture := servertest.New(t)
	d := fixture.AddDomain("acme", "a.example", api.ModeCNAME)
	fixture.RunKeyJobs()
	standby := fixture.SelectorsByStage(d.ID)[api.KeyStandby][0]
	out := startAPI(t, fixture)(ExitOK, "rotation", "start-emergency", d.Name, "--selector", standby, "--reason", "stolen")
	wantOutput(t, out, "Switched +1 of 1 domain, or had no need to", "Forged mail may pass DKIM until 20")
}

// The keys that mail servers get, and those in DNS, decide whether the output was true.
func TestEmergencySaysWhileStolenKeySigns(t *testing.T) {
	for _, tt := range []struct {
		command    string
		numDomains int
	}{
		{"rotation start-emergency d0.example --reason stolen", 1},
		{"rotation start-emergency --tenant acme --all-keys --reason stolen", 3},
		{"token revoke-compromised TOKEN", 3},
	} {
		for _, stops := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/stops=%t", tt.command, stops), func(t *testing.T) {
				e := servertest.New(t)
				var names []string
				for i := range tt.numDomains {
					names = append(names, e.AddDomain("acme", fmt.Sprintf("d%d.example", i), api.ModeCNAME).Name)
				}
				e.RunKeyJobs() // The next keys are now too new to sign.
				signingKey := func() string {
					for _, s := range e.GetSigningKeys("admin", "/v1/dkim/d0.example?tenant=acme").Selectors {
						return string(s.PrivateKey)
					}
					return ""
				}
				advanceTo := func(at time.Time) {
					for e.Now.Before(at) {
						e.AdvanceTime(min(at.Sub(e.Now), time.Minute))
						e.RunKeyJobs()
					}
				}
				stolen, stolenRecord := signingKey(), ""
				for _, k := range e.GetDetails(names[0]).Keys {
					if k.Stage == api.KeyActive {
						stolenRecord = k.PublicKey[len(k.PublicKey)-40:]
					}
				}
				run := startAPI(t, e)
				token := servertest.Decode[api.CreatedToken](t,
					e.Do("POST", "/v1/tokens", `{"role":"signer","tenant":"acme"}`))
				out := run(ExitOK, strings.Fields(strings.Replace(tt.command, "TOKEN", token.Details.ID, 1))...)
				find := func(pattern string) string {
					m := regexp.MustCompile(pattern).FindStringSubmatch(out)
					if m == nil {
						t.Fatalf("output does not match %s:\n%s", pattern, out)
					}
					return m[1]
				}
				findTime := func(prefix string) time.Time {
					at, err := time.Parse(time.RFC3339, find(prefix+` (\S+Z)`))
					if err != nil {
						t.Fatal(err)
					}
					return at
				}
				others := map[int]string{3: " and 2 other domains"}[tt.numDomains]
				wantOutput(t, out, `stolen key still signs for d\d.example`+others+`, because .*next key`)
				id := find(`Rotation +(\S+)`)

				if stops {
					command := find(`run: authd (.*--stop-signing.*)`)
					run(ExitOK, strings.Fields(strings.Replace(command, "DOMAIN...", strings.Join(names, " "), 1))...)
					e.RunKeyJobs()
					if signingKey() != "" {
						t.Errorf("a key signs after authd %s", command)
					}
					// Name servers may take five minutes, and caches an hour.
					advanceTo(findTime("pass only until").Add(-64 * time.Minute))
					if strings.Contains(run(ExitOK, "record", "list", names[0]), stolenRecord) {
						t.Errorf("the stolen key is still in DNS at %v, despite:\n%s", e.Now, out)
					}
				} else {
					until := findTime("signs until about")
					if advanceTo(until.Add(-time.Minute)); signingKey() != stolen {
						t.Errorf("the stolen key no longer signs at %v, despite:\n%s", e.Now, out)
					}
					wantOutput(t, run(ExitOK, "record", "list", names[0]), regexp.QuoteMeta(stolenRecord))
					if advanceTo(until.Add(time.Minute)); signingKey() == stolen {
						t.Errorf("the stolen key still signs at %v, despite:\n%s", e.Now, out)
					}
				}
				if out := run(ExitOK, "rotation", "show", id); strings.Contains(out, "still signs") {
					t.Errorf("the stolen key no longer signs, but rotation show printed:\n%s", out)
				}
			})
		}
	}
}
