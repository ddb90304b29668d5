package signing_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
)

const (
	day      = 24 * time.Hour
	keysPath = "/v1/dkim/send.customer.example"
)

var (
	platformToken = accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}
	tenantToken   = accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"}
)

// rotate switches a domain to its next key.
func (env *testEnv) rotate(d api.Domain) {
	env.Helper()
	env.RunKeyJobs()
	env.AdvanceTime(2 * time.Hour)
	env.MustApply(state.RequestRotation{Domain: env.StoredDomain(d.ID).ID})
	env.RunKeyJobs()
}

func TestRepliesStateAgeOfData(t *testing.T) {
	const restarted = 1000 * day // the node has never reached a leader
	for _, tt := range []struct{ idle, lag, downtime, want time.Duration }{
		{idle: 30 * day},
		{idle: 30 * day, lag: 6 * day, want: 6 * day},
		{idle: 30 * day, lag: 7 * day, want: 7 * day},
		{idle: day, lag: restarted, want: day},
		{lag: restarted, downtime: 8 * day, want: 8 * day},
	} {
		env := newTestEnv(t)
		env.AddDelegatedDomain("acme", "send.customer.example")
		f := env.newFeedClient(platformToken)
		f.catchUp()
		env.GetSigningKeys("signer", keysPath) // the next reply comes from the cache
		env.SetTime(time.Unix(env.State().Time(), 0).Add(tt.idle))
		env.Lag = tt.lag
		env.NodeStats.ClockOffset = tt.downtime
		if tt.want >= 7*day {
			env.MustDo(http.StatusServiceUnavailable, "GET", keysPath, "")
			env.MustDo(http.StatusServiceUnavailable, "GET", "/v1/dkim/changes", "")
			continue
		}
		for _, got := range []api.Lease{env.GetSigningKeys("signer", keysPath).Lease, f.read(10).Lease} {
			age := (time.Duration(got.AgeSeconds) * time.Second).Truncate(time.Hour)
			if age != tt.want {
				t.Errorf("%+v: lease = %+v, want the age %v", tt, got, tt.want)
			}
			if got.MaxAgeSeconds != 7*86400 {
				t.Errorf("%+v: lease = %+v, want a maximum age of 7 days", tt, got)
			}
			if got.LogIndex != env.State().Index() {
				t.Errorf("%+v: lease = %+v, want the index %d", tt, got, env.State().Index())
			}
		}
	}
}

func TestPageWithBacklogIsAsOldAsNextChange(t *testing.T) {
	env := newTestEnv(t)
	f := env.newFeedClient(platformToken)
	f.catchUp()
	env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddDelegatedDomain("acme", "send.other.example")
	env.SetTime(time.Unix(env.State().Time(), 0).Add(time.Hour))
	if got := f.read(1).Lease.AgeSeconds; got < 3600 {
		t.Errorf("age = %d, want at least 3600", got)
	}
}

func TestOnlySignersLearnOfRevocation(t *testing.T) {
	env := newTestEnv(t)
	for role, want := range map[string]bool{"signer": true, "app": false} {
		id := servertest.Decode[api.Token](env, env.DoAs(role, "GET", "/v1/tokens/self", "")).ID
		env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+id, "")
		for _, path := range []string{keysPath, "/v1/dkim/changes"} {
			body := env.DoAs(role, "GET", path, "").Body.String()
			if strings.Contains(body, `"`+api.CodeTokenRevoked) != want {
				t.Errorf("GET %s with a revoked %s token = %s, want token_revoked: %t", path, role, body, want)
			}
		}
	}
}

// A signer that kept its keys would miss emergencies. One node's clock must not stop mail, though.
func TestSignerLearnsOfExpiryFromTheLog(t *testing.T) {
	env := newTestEnv(t)
	expiry := env.ClusterTime + 600
	env.Tokens["signer"] = env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, ExpiresAt: expiry})
	env.Tokens["app"] = env.AddToken(accounts.AccessToken{Role: accounts.RoleApp, ExpiresAt: expiry})
	check := func(role string, want bool) {
		t.Helper()
		for _, path := range []string{keysPath, "/v1/dkim/changes"} {
			resp := env.DoAs(role, "GET", path, "")
			if resp.Code == http.StatusOK || strings.Contains(resp.Body.String(), api.CodeTokenRevoked) != want {
				t.Errorf("GET %s with an expired %s token = %s, want token_revoked: %t", path, role, resp.Body, want)
			}
		}
	}
	env.SetTime(time.Unix(expiry, 0))
	check("signer", false)
	env.ClusterTime = expiry
	env.AddDelegatedDomain("acme", "send.customer.example")
	check("signer", true)
	check("app", false)
}

func TestLaggingNodeDoesNotExpireNewerCursor(t *testing.T) {
	env := newTestEnv(t)
	f := env.newFeedClient(platformToken)
	f.catchUp()
	env.Lag = time.Minute
	for after, want := range map[string]int{
		f.cursor:             http.StatusOK,
		"":                   http.StatusOK,                 // keys must flow without a quorum
		"99999.000000000000": http.StatusServiceUnavailable, // 410 would make it start over
	} {
		if resp := f.get(after, "wait=0"); resp.Code != want {
			t.Errorf("GET with cursor %q = %d %s, want %d", after, resp.Code, resp.Body, want)
		}
	}
}

func TestOperatorsSeeFailingSigners(t *testing.T) {
	poll := func(f *feedClient) { f.get(f.cursor, "wait=1") }
	follow := func(f *feedClient) {
		f.catchUp()
		poll(f)
	}
	readAhead := func(f *feedClient) {
		poll(f)
		f.catchUp()
		f.get(f.cursor, "wait=0")
	}
	fetch := func(f *feedClient) { f.GetSigningKeys("signer", keysPath) }
	stop := func(*feedClient) {}
	revoke := func(f *feedClient) {
		id := servertest.Decode[api.Token](f, f.DoAs("signer", "GET", "/v1/tokens/self", "")).ID
		f.MustApply(accounts.RevokeAccessToken{ID: id})
	}
	for i, tt := range []struct {
		token         accounts.AccessToken
		before, after func(*feedClient)
		emergency     bool
		want          string // the states of the signers, and the severities of their issues
	}{
		{platformToken, fetch, stop, true, "[on_demand]"},
		{platformToken, follow, follow, true, "[current]"},
		{platformToken, follow, poll, false, "[behind warning]"},
		{platformToken, follow, readAhead, false, "[behind warning]"},
		{platformToken, follow, poll, true, "[behind critical]"},
		{platformToken, follow, revoke, true, "[]"},
		{platformToken, follow, stop, false, "[silent critical]"},
		{tenantToken, follow, stop, true, "[silent]"},
	} {
		env := newTestEnv(t)
		env.SetTime(time.Unix(env.ClusterTime, 0))
		env.Handler.EndLongPolls()
		d := env.AddDelegatedDomain("acme", "send.customer.example")
		f := env.newFeedClient(tt.token)
		tt.before(f)
		env.rotate(d)
		if tt.emergency {
			spec := state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenSigned}
			env.MustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
		}
		env.AdvanceTime(time.Hour)
		env.SetTime(time.Unix(env.ClusterTime, 0))
		tt.after(f)
		var got []any
		for _, s := range servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", "")).Signers {
			got = append(got, s.State)
		}
		for _, issue := range servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", "")).Issues {
			if issue.Kind == "signer_failing" {
				got = append(got, issue.Severity)
			}
		}
		if fmt.Sprint(got) != tt.want {
			t.Errorf("case %d: got %v, want %s", i, got, tt.want)
		}
	}
}

func TestStatusNamesSignerThatPollsWithRevokedToken(t *testing.T) {
	for _, tt := range []struct {
		token accounts.AccessToken
		query string
		want  bool
	}{
		{platformToken, "wait=1", true},
		{platformToken, "wait=0", false}, // an operator's check
		{tenantToken, "wait=1", false},
	} {
		env := newTestEnv(t)
		env.Handler.EndLongPolls()
		f := env.newFeedClient(tt.token)
		id := servertest.Decode[api.Token](env, env.DoAs("signer", "GET", "/v1/tokens/self", "")).ID
		check := func(step string, want bool) {
			t.Helper()
			issues := servertest.Decode[api.Status](env, env.Do("GET", "/v1/status", "")).Issues
			got := slices.ContainsFunc(issues, func(i api.Issue) bool {
				return i.Subject == id && i.Severity == api.IssueWarning && strings.Contains(i.Message, "192.0.2.1")
			})
			if got != want {
				t.Errorf("tenant %q, %s, %s: issues = %+v, want a warning: %t", tt.token.Tenant, tt.query, step, issues, want)
			}
		}
		f.get("", "wait=1")
		env.AddMailServer(env.Now, "other") // without one, the issue would page
		env.MustApply(accounts.RevokeAccessToken{ID: id})
		check("no call since the revocation", false)
		for range 5 {
			f.get("", tt.query)
			env.SetTime(env.Now.Add(time.Minute))
			check("a call each minute", tt.want)
		}
		env.SetTime(env.Now.Add(2 * time.Minute))
		check("the calls have ended", false)
	}
}

// An agent whose settings still name a deleted node must go on to another, and not take old keys.
func TestDeletedNodeSuppliesNoKeys(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for _, tt := range []struct {
		lag        time.Duration
		isDisowned bool
		want       int
	}{
		{time.Minute, false, http.StatusOK}, // it only lacks a quorum
		{0, true, http.StatusOK},            // a leader keeps it current, whatever a peer claims
		{time.Minute, true, http.StatusServiceUnavailable},
	} {
		env.Lag, env.NodeCondition.Disowned = tt.lag, tt.isDisowned
		for _, path := range []string{keysPath, "/v1/dkim/changes"} {
			if got := env.DoAs("signer", "GET", path, "").Code; got != tt.want {
				t.Errorf("%+v: GET %s = %d", tt, path, got)
			}
		}
	}
}
