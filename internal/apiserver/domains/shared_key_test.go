package domains_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys/keystest"
)

// runRemedy starts the emergency whose command the first remaining key of e has.
func (h *fixture) runRemedy(e *api.Exposure) api.Rotation {
	h.Helper()
	if len(e.Remaining) == 0 {
		h.Fatalf("exposure = %+v, want a remaining key", e)
	}
	command := regexp.MustCompile(`authd rotation start-emergency (\S+) --selector (\S+) --all-holders`)
	m := command.FindStringSubmatch(e.Remaining[0].Remedy)
	if m == nil {
		h.Fatalf("remedy = %q, want a command with --all-holders", e.Remaining[0].Remedy)
	}
	return h.startEmergency(fmt.Sprintf(`"domains":[%q],"selector":%q,"all_holders":true`, m[1], m[2]))
}

// The theft of a shared key must end with the command that the emergency prints, however late the
// operator reads or runs it. The oracle is the text of the records that the domains publish.
func TestPrintedCommandEndsTheftOfSharedKey(t *testing.T) {
	stolen := keystest.Pair(61)
	pem := api.SecretString(stolen.PKCS8())
	names := []string{"send.a.example", "send.b.example", "send.c.example"}
	for _, scope := range []string{`"domains":["send.a.example"]`, `"tenant":"acme"`, `"pool":"bulk"`} {
		for _, isRetired := range []bool{false, true} { // An emergency revokes a retired key at once.
			for _, wait := range []time.Duration{0, time.Second, 3 * time.Hour} {
				t.Run(fmt.Sprintf("%s,retired=%t,wait=%v", scope, isRetired, wait), func(t *testing.T) {
					h := newFixture(t)
					h.SetDNSVerification(true)
					h.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.99"]}`)
					for i, name := range names {
						item := api.ImportItem{Tenant: "globex", Pool: "default", Domain: name, Mode: api.ModeDelegated}
						if i == 0 {
							item.Tenant, item.Pool = "acme", "bulk"
						}
						item.ExistingKeys = []api.ExistingPrivateKey{{Selector: fmt.Sprint("s", i), PrivateKey: pem}}
						h.MustImport(item)
						h.ObserveAllRecords(name, item.Tenant)
					}
					publishes := func(name string) bool {
						d := h.StoredDomain(h.GetDomainAs("admin", name).ID)
						for _, set := range h.State().ServedRRsets(d) {
							text := strings.ReplaceAll(strings.Join(set.Values(), ""), `" "`, "")
							if strings.Contains(text, stolen.Payload()) {
								return true
							}
						}
						return false
					}
					if isRetired {
						h.runFor(3 * time.Hour)
						h.runFor(3 * time.Hour)
						h.wantStages(names[0], "retired active standby")
					}
					r := h.startEmergency(scope)
					if wait > 0 {
						h.runFor(wait)
						h.runFor(wait)
						r = h.GetRotation(r.ID)
					}
					isRevoked := wait > time.Second || wait > 0 && isRetired
					if publishes(names[0]) && isRevoked || !publishes(names[1]) {
						t.Fatal("want the key revoked in the selected domain in time, and in no other")
					}
					h.wantRemaining(r.Exposure,
						"operator s1._domainkey.send.b.example", "operator s2._domainkey.send.c.example")

					h.runFor(3 * time.Hour)
					h.runFor(3 * time.Hour)
					h.wantRemaining(h.runRemedy(r.Exposure).Exposure)
					h.runFor(2 * time.Hour)
					h.runFor(time.Hour)
					for _, name := range names {
						if d := h.GetDomainAs("admin", name); publishes(name) || !h.CanSend(d) {
							t.Errorf("%s publishes the stolen key, or cannot send: %+v", name, d.Problems)
						}
					}
					h.wantRemaining(h.GetRotation(r.ID).Exposure)
				})
			}
		}
	}
}

// A customer's TXT copy outlasts the key in authd, and a thief can use it all the same. It must not
// matter which of the two domains have switched to other keys, or which one the emergency selects.
func TestEmergencyFindsHoldersOfPastedKey(t *testing.T) {
	stolen := keystest.Pair(61)
	names := []string{"a.example", "b.example"}
	for _, rotated := range [][]string{names[:1], names[1:], names} {
		for _, scope := range []string{`"domains":["a.example"],"selector":"old"`, `"domains":["a.example"]`} {
			t.Run(fmt.Sprint(rotated, scope), func(t *testing.T) {
				h := newFixture(t)
				h.DNS.TXT = func(name string) []string {
					if strings.HasPrefix(name, "old._domainkey.") {
						return []string{stolen.Payload()}
					}
					return nil
				}
				var added api.Domain
				for _, name := range names {
					if d := h.importWithKey(name, api.ModeCNAME); slices.Contains(rotated, name) {
						added.Records = append(added.Records, d.Records...)
					}
					h.SetCustomerRecords(added, "")
					h.mustVerify(name)
				}
				for _, wait := range []time.Duration{3 * time.Hour, 3 * time.Hour, 23 * 24 * time.Hour} {
					h.runFor(wait)
				}
				for _, name := range rotated {
					d := h.StoredDomain(h.GetDomainAs("admin", name).ID)
					if s, ok := d.SlotBySelector("old"); !ok || s.Key.Payload != "" {
						t.Fatalf("%s has the slot %+v, want an empty one", name, s)
					}
				}

				r := h.startEmergency(scope)
				h.wantRemaining(r.Exposure, "operator old._domainkey.b.example", "customer old._domainkey.a.example")
				item := api.ImportItem{Tenant: "globex", Domain: "c.example", Mode: api.ModeCNAME}
				pem := api.SecretString(stolen.PKCS8())
				item.ExistingKeys = []api.ExistingPrivateKey{{Selector: "old", PrivateKey: pem}}
				if p := h.Import(item).Problem; p == nil || !strings.Contains(p.Detail, "stolen") {
					t.Errorf("another import of the key: problem = %v, want a refusal", p)
				}
				h.runRemedy(r.Exposure)
				h.runFor(time.Second)
				h.wantRemaining(h.GetRotation(r.ID).Exposure, "customer old._domainkey.a.example")
				if d := h.GetDomainAs("admin", "b.example"); !d.HasProblem("stolen_key_published") {
					t.Errorf("problems of b.example = %+v, want stolen_key_published", d.Problems)
				}
			})
		}
	}
}

// The status must not give the all-clear while a domain signs with a key that is known to be stolen.
func TestStatusReportsStolenSharedKey(t *testing.T) {
	h := newFixture(t)
	findIssue := func() api.Issue {
		status := servertest.Decode[api.Status](t, h.MustDo(http.StatusOK, "GET", "/v1/status", ""))
		for _, i := range status.Issues {
			if i.Kind == api.IssueCompromisedKeys {
				return i
			}
		}
		return api.Issue{}
	}
	for _, name := range []string{"send.a.example", "send.b.example"} {
		h.importWithKey(name, api.ModeDelegated)
		h.ObserveAllRecords(name, "acme")
	}
	h.startEmergency(`"domains":["send.a.example"]`)
	for range 4 { // The emergency finishes meanwhile.
		i := findIssue()
		if i.Severity != api.IssueCritical || i.Until != nil || !strings.Contains(i.Message, "send.b.example") {
			t.Fatalf("issue = %+v, want a critical one without an end that names send.b.example", i)
		}
		if !strings.HasPrefix(i.Remedy, "Start an emergency") {
			t.Errorf("remedy = %q, want it to begin with another emergency", i.Remedy)
		}
		if strings.Contains(i.Subject+i.Remedy, ".example") {
			t.Errorf("issue = %+v, want no customer's name in the labels of its metric", i)
		}
		h.runFor(2 * time.Hour)
	}
	h.runRemedy(&api.Exposure{Remaining: []api.RemainingAccess{{Remedy: findIssue().Message}}})
	for range 3 {
		h.runFor(2 * time.Hour)
	}
	if i := findIssue(); i.Kind != "" {
		t.Errorf("issue after the printed command = %+v, want none", i)
	}
}

// A platform may have given one key to all its customers. An emergency for one of them must cost
// the same however many they are, and its command must reach those that it does not name.
func TestEmergencyOnSharedKeyHasBoundedCost(t *testing.T) {
	testenv.MarkSlow(t)
	measure := func(n int) (size int, allocs float64) {
		h := newFixture(t)
		var req api.ImportRequest
		keys := []api.ExistingPrivateKey{{Selector: "old", PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())}}
		for i := range n {
			name := fmt.Sprintf("send.customer-%05d.example", i)
			item := api.ImportItem{Tenant: "acme", Domain: name, Mode: api.ModeDelegated, ExistingKeys: keys}
			req.Items = append(req.Items, item)
		}
		h.MustDo(http.StatusOK, "POST", "/v1/import", servertest.MustJSON(t, req))
		r := h.startEmergency(`"domains":["send.customer-00000.example"]`)
		allocs = testing.AllocsPerRun(3, func() { h.GetRotation(r.ID) })
		all := h.runRemedy(r.Exposure)
		if all.TotalDomains != n {
			t.Errorf("the printed command covers %d domains, want %d", all.TotalDomains, n)
		}
		h.wantRemaining(all.Exposure)
		return len(r.Exposure.Remaining), allocs
	}
	fewSize, fewAllocs := measure(100)
	manySize, manyAllocs := measure(1000)
	if manySize != fewSize || manyAllocs > 1.5*fewAllocs {
		t.Errorf("with 1,000 domains, the answer names %d with %.0f allocations, want %d with about %.0f as for 100",
			manySize, manyAllocs, fewSize, fewAllocs)
	}
}
