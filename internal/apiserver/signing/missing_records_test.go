package signing_test

import (
	"net/http"
	"slices"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
)

// wantSigned checks that the feed and a key request both sign mail from a name, or both defer it.
func (f *feedClient) wantSigned(step, from string, want bool) {
	f.Helper()
	f.catchUp()
	item := f.keysByTenantAndFrom[" "+from]
	doc := servertest.Decode[api.VaultSigningReply](f, f.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")).Data
	if (len(doc.Selectors) > 0) != want || len(item.Selectors) != len(doc.Selectors) ||
		item.NoKeyAction == api.NoKeyRejectMail {
		f.Errorf("%s: %s has %d keys and the item %+v, want signed = %t", step, from, len(doc.Selectors), item, want)
	}
}

func TestMailIsSignedUntilDomainIsLost(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		t.Run(string(mode), func(t *testing.T) {
			const from = "shop.example"
			env := newTestEnv(t)
			id := env.AddDomain("acme", from, mode).ID
			env.AddDomain("globex", "neighbor."+from, api.ModeCNAME)
			env.SetDNSVerification(true)
			f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
			const good, partial, bad = health.Good, health.Partial, health.Bad
			steps := []struct {
				name                  string
				after                 time.Duration
				servers, keys, bounce health.Result
				isApproved            bool
			}{
				{"silence", 0, bad, bad, bad, true},
				{"confirmed silence", time.Hour, bad, bad, bad, true},
				{"long silence", 4 * day, bad, bad, bad, false},
				{"answers", 0, good, good, good, true},
				{"unconfirmed loss", time.Hour, good, bad, bad, true},
				{"confirmed loss", time.Hour, good, bad, bad, false},
				{"records are back", time.Hour, good, good, good, true},
				{"caches have expired", time.Hour, good, good, good, true},
				{"keys are gone", time.Hour, good, bad, partial, true},
				{"only SPF is left", time.Hour, good, bad, partial, false},
				{"unconfirmed loss of SPF", time.Hour, good, bad, bad, false},
				{"confirmed loss of SPF", time.Hour, good, bad, bad, false},
				{"two days without records", 2 * day, good, bad, bad, false},
				{"three days without records", day, good, bad, bad, false},
			}
			for _, s := range steps {
				env.AdvanceTime(s.after)
				d := env.StoredDomain(id)
				check := health.Check{MayConfirm: true}
				for _, r := range slices.Concat(d.CustomerRecords(), []state.CustomerRecord{{Subject: health.Servers}}) {
					found := health.Finding{Subject: r.Subject, Result: s.keys, TTL: 300}
					found.Advice.Code = health.CodeRecordMissing
					switch r.Subject {
					case health.Servers:
						found.Result = s.servers
					case health.Bounce:
						found.Result = s.bounce
					}
					check.Findings = append(check.Findings, found)
				}
				env.MustApply(state.NewDNSCheck(d, check))
				env.RunKeyJobs()
				isLost := s.name == "three days without records"
				f.wantSigned(s.name, from, !isLost)
				if got := env.GetSender("app", "acme", from); (got.Action == api.ActionSend) != s.isApproved {
					t.Errorf("%s: action = %s, want approved = %t", s.name, got.Action, s.isApproved)
				}
				if isLost {
					break
				}
				reply := f.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from, "")
				if servertest.Decode[api.VaultSigningReply](f, reply).Data.Unverifiable == s.isApproved {
					t.Errorf("%s: unverifiable = %t, want %t", s.name, s.isApproved, !s.isApproved)
				}
				checkAlignment(t, env, "acme", from, d.ReturnPathDomain().Host(), api.AlignmentOwnDomain)
			}
		})
	}
}

func TestPlatformsMissingRecordsStopNoMailServer(t *testing.T) {
	const own = "notify.platform.example"
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "customer.example")
	env.AddDelegatedDomain("globex", "globex.example")
	env.AddFallbackAddress("default", own)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"`+own+`"}`)
	env.SetDNSVerification(true)
	f := env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	f.wantSigned("before", own, true)
	env.ObserveRecords(env.GetDomainAs("admin", own), health.Bad)
	f.wantSigned("after", own, true)
	if s := env.GetSender("app", "acme", "mailbox.example"); s.Action != api.ActionDefer {
		t.Errorf("action = %s, want defer while the fallback domain lacks its records", s.Action)
	}
	f.wantSigned("after", "customer.example", true)
	for _, mailFrom := range []string{"", "via-acme@" + own, "via-acme@bounce." + own} {
		checkAlignment(t, env, "acme", "via-acme@"+own, mailFrom, api.AlignmentFallbackAddress)
	}
	checkAlignment(t, env, "acme", "via-acme@"+own, "via-globex@bounce."+own, api.AlignmentForeignFallback)
	env.ObserveRecords(env.GetDomainAs("admin", own), health.Good)
	if s := env.GetSender("app", "acme", "mailbox.example"); s.Action != api.ActionFallback {
		t.Errorf("action = %s, want fallback as soon as the records are back", s.Action)
	}
}
