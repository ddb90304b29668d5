package node_test

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/node"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
)

// After a random history and a restore, the tokens and tenants that were refused must be refused at
// once, without the script. Stolen keys must leave DNS in time for guarantee 3, and the keys that
// the old cluster still trusted must stay. The script must then bring back the rest, and revive
// nothing. Every second history is restored twice.
func TestRestoreKeepsEndings(t *testing.T) {
	seeds := uint64(4)
	if testenv.Integration {
		seeds = testenv.Size[uint64](20, 500)
	}
	sharedKey := generateKey(t)
	first := testenv.Get(t, 1)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := newHistory(t)
			h.rand, h.tenants = rand.New(rand.NewPCG(seed, 1)), []string{"acme", "globex"}
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk",
				`{"spf":["ip4:203.0.113.0/24"],"mx":["10 mx1.p-dns.test."],"tracking":["192.0.2.80"]}`)
			h.importSharedKey(sharedKey)
			h.makeChanges(20)
			for range 3 {
				h.tokens = append(h.tokens, h.AddToken(accounts.AccessToken{Role: accounts.RoleSigner}))
			}
			spam := h.addSpammer()
			h.observe(nil)
			backup, tokens := h.State(), h.tokens
			for range 3 {
				h.makeChanges(4)
				h.robMailServer(pick(h, tokens...))
				h.AdvanceTime(pick(h, 0, 11*time.Minute, 2*time.Hour, 23*24*time.Hour))
				h.RunKeyJobs()
			}
			h.removeSpammer(spam)
			h.robMailServer(pick(h, tokens...))
			old := h.State() // this emergency has not marked its keys yet
			h.FinishSweeps()
			refused := h.listRefused(tokens)
			for was := range backup.Accounts().Tenants("") {
				if h.Do("GET", "/v1/tenants/"+was.ID, "").Code == http.StatusNotFound {
					refused = append(refused, "tenant "+was.ID)
				}
			}
			trusted := h.listPublishedKeys(func(k api.KeyDetails) bool { return !k.Leaked })
			h.CurrentState = old

			var script string
			for range 1 + seed%2 {
				script = cmp.Or(script, h.restore(backup))
				if got := h.GetSender("admin", spam.Tenant, spam.Name).Action; got != api.ActionReject {
					t.Errorf("after the restore, the deleted spammer gets %s, want %s", got, api.ActionReject)
				}
				for _, subject := range refused {
					if !slices.Contains(h.listRefused(tokens), subject) {
						t.Errorf("the restore revives %s", subject)
					}
				}
			}
			restored := h.listPublishedKeys(func(api.KeyDetails) bool { return true })
			// Of the 150 minutes, name servers and caches need the last 65.
			for end := h.Now.Add(85 * time.Minute); h.Now.Before(end); h.AdvanceTime(30 * time.Second) {
				h.RunKeyJobs()
			}
			left := h.listPublishedKeys(func(api.KeyDetails) bool { return true })
			for key, name := range restored {
				_, isLeft := left[key]
				_, isTrusted := trusted[key]
				if isLeft && !isTrusted && slices.Contains(h.stolen, key) {
					t.Errorf("the stolen key %s is still in DNS", left[key])
				}
				// A domain that the backup has as deleted loses its keys on the deletion's schedule.
				if !isLeft && isTrusted && !isKeyOfDeletedDomain(backup, key) {
					t.Errorf("the clean key %s was revoked", name)
				}
			}

			if strings.Contains(script, "start-emergency") {
				t.Errorf("the script starts a second emergency:\n%s", script)
			}
			h.run(script)
			for _, subject := range refused {
				if !slices.Contains(h.listRefused(tokens), subject) {
					t.Errorf("the script revives %s:\n%s", subject, script)
				}
			}
		})
	}
}

// addSpammer adds a tenant that random changes spare, and returns its domain.
func (h *history) addSpammer() api.Domain {
	h.AddTenants("spammer")
	body := servertest.MustJSON(h.T, api.NewDomain{Tenant: "spammer", FromAddress: "spam.example"})
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	h.enterRecords(d)
	return d
}

// removeSpammer suspends the tenant of d, and then deletes both.
func (h *history) removeSpammer(d api.Domain) {
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":true}`)
	h.runCommand("", "domain", "purge", d.ID, "--reason=spam", "--yes")
	h.MustApply(accounts.DeleteTenant{ID: d.Tenant})
	h.tenants = append(h.tenants, d.Tenant)
}

// robMailServer may report a signer token as stolen. It then notes the keys that have signed.
func (h *history) robMailServer(secret string) {
	resp := h.useToken(secret)
	if resp.Code != http.StatusOK {
		return
	}
	token := servertest.Decode[struct{ ID, Role string }](h, resp)
	if token.Role == string(accounts.RoleSigner) {
		hasSigned := func(k api.KeyDetails) bool { return k.Stage != api.KeyStandby }
		h.stolen = slices.AppendSeq(h.stolen, maps.Keys(h.listPublishedKeys(hasSigned)))
	}
	h.MustDo(http.StatusAccepted, "POST", "/v1/tokens/"+token.ID+"/revoke-compromised", "")
}

// listRefused returns the tokens that do not work, and the suspended tenants whose mail is rejected.
func (h *history) listRefused(tokens []string) (subjects []string) {
	for i, secret := range tokens {
		if h.useToken(secret).Code != http.StatusOK {
			subjects = append(subjects, fmt.Sprint("token ", i))
		}
	}
	for _, id := range h.tenants {
		t, ok := h.State().Accounts().Tenant(id)
		if ok && t.Suspended && h.GetSender("admin", id, "other.example").Action == api.ActionReject {
			subjects = append(subjects, "tenant "+id)
		}
	}
	return subjects
}

// listPublishedKeys describes the selected keys in DNS, by the text that history.stolen would have.
func (h *history) listPublishedKeys(selects func(api.KeyDetails) bool) map[string]string {
	names := map[string]string{}
	for d := range h.State().Domains(state.ID{}) {
		for _, key := range h.GetDetails(d.ID.String()).Keys {
			if key.PublicKey != "" && selects(key) {
				names[d.ID.String()+key.PublicKey] = fmt.Sprintf("%s of %s (%s, leaked: %t)",
					key.Selector, d.Name.Host(), key.Stage, key.Leaked)
			}
		}
	}
	return names
}

// isKeyOfDeletedDomain reports whether key, from [history.listPublishedKeys], belongs to a domain that
// is deleted in st.
func isKeyOfDeletedDomain(st state.State, key string) bool {
	for d := range st.Domains(state.ID{}) {
		if d.State == state.DomainDeleting && strings.HasPrefix(key, d.ID.String()) {
			return true
		}
	}
	return false
}

// restore replaces the state as "authd init --restore --replace" does, and returns the script.
func (h *history) restore(backup state.State) string {
	kept, script := node.CompareStates(backup, h.State(), false)
	h.Rebuild(h.T, backup.WithStolenImportsOf(h.State()))
	h.CurrentState = h.State().WithEndings(*kept)
	h.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	return script
}

// A restore takes the steps of an emergency that the old cluster had taken.
func TestRestoreResumesEmergency(t *testing.T) {
	for _, tt := range []struct {
		flags string
		after time.Duration
		want  string // the backup's active and next key, from the first answer on
	}{
		{"", 0, "retired active"},
		{"", time.Hour, "revoked active"},
		{"--all-keys", 4 * time.Hour, "active revoked"}, // mail goes on
		{"--all-keys --stop-signing", 4 * time.Hour, "revoked revoked"},
	} {
		t.Run(fmt.Sprint(tt.flags, " ", tt.after), func(t *testing.T) {
			h := newHistory(t)
			d := h.addCustomer("robbed.example")
			backup, was := h.State(), h.SelectorsByStage(d.ID)
			h.runCommand("", strings.Fields("rotation start-emergency --reason=test "+d.ID+" "+tt.flags)...)
			for range tt.after / (20 * time.Minute) {
				h.AdvanceTime(20 * time.Minute)
				h.RunKeyJobs()
			}
			h.restore(backup)
			stages := map[string]string{}
			for _, key := range h.GetDetails(d.ID).Keys {
				stages[key.Selector] = string(key.Stage)
			}
			stageOf := func(stage api.KeyStage) string { return cmp.Or(stages[was[stage][0]], "revoked") }
			if got := stageOf(api.KeyActive) + " " + stageOf(api.KeyStandby); got != tt.want {
				t.Errorf("after the restore, the keys are %s, want %s", got, tt.want)
			}
		})
	}
}

// The script lifts a suspension only if it must add a domain, and then suspends the tenant again.
func TestScriptAddsDomainsOfSuspendedTenant(t *testing.T) {
	h := newHistory(t)
	backup := h.State()
	d := h.addCustomer("newer.example")
	h.tenants = []string{"acme", "globex"}
	for _, id := range h.tenants {
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id, `{"suspended":true}`)
	}
	want := h.observe(nil)
	script := h.restore(backup)
	if strings.Contains(script, "globex") {
		t.Errorf("the script changes globex, which needs nothing:\n%s", script)
	}
	h.run(script)
	if got := h.observe(nil); !maps.Equal(got, want) || h.currentRecords(d) == nil || len(h.listRefused(nil)) != 2 {
		t.Errorf("after the script, clients see %v\nwant %v", got, want)
	}
}

// Root runs the script, but each suspension must remain that of the application or of an admin.
func TestRestoreKeepsWhoHasSuspended(t *testing.T) {
	base := newHistory(t)
	base.AddToken(accounts.AccessToken{Role: accounts.RoleApp})
	// Each tenant has its own history. A role says who has suspended it, before and after the backup.
	type tenantHistory struct {
		id, before, after string
		gainsDomain       bool
	}
	var tenants []tenantHistory
	for _, before := range []string{"absent", "", "app", "admin"} {
		for _, after := range []string{"", "app", "admin"} {
			for _, gainsDomain := range []bool{false, true} {
				tenants = append(tenants, tenantHistory{fmt.Sprint("t", len(tenants)), before, after, gainsDomain})
			}
		}
	}
	setSuspension := func(id, role string) {
		base.AddTenants(id)
		base.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id, `{"suspended":false}`)
		if role != "" {
			base.DoAs(role, "PATCH", "/v1/tenants/"+id, `{"suspended":true}`)
		}
	}
	for _, th := range tenants {
		if th.before != "absent" {
			setSuspension(th.id, th.before)
		}
	}
	backup := base.State()
	for _, th := range tenants {
		if setSuspension(th.id, ""); th.gainsDomain {
			base.AddDelegatedDomain(th.id, "send."+th.id+".example")
		}
		setSuspension(th.id, th.after)
	}
	later := base.State()
	for _, isExact := range []bool{false, true} {
		base.CurrentState = later
		if isExact {
			base.Rebuild(t, backup)
			base.run(node.ListUndone(backup, later))
		} else {
			base.run(base.restore(backup))
		}
		for _, th := range tenants {
			got, _ := base.State().Accounts().Tenant(th.id)
			if got.Suspended != (th.after != "") || got.SuspendedByAdmin != (th.after == "admin") {
				t.Errorf("exact: %t, history %+v: the tenant is %+v", isExact, th, got)
			}
		}
	}
}
