package apiserver_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
)

// TestCompromisedKeyIsReported runs random emergencies while time passes. The oracle is a receiver
// that verifies an attacker's mail with go-msgauth, through a cache that keeps every answer for its
// full TTL. While the receiver accepts a forgery, the cluster must warn, and no view may state a
// time before the last acceptance.
func TestCompromisedKeyIsReported(t *testing.T) {
	seeds := uint64(40)
	if !testenv.Integration {
		seeds = 2
	}
	exposures := map[string]int{}
	waits := []time.Duration{time.Second, 15 * time.Minute, 50 * time.Minute, 3 * time.Hour, 9 * 24 * time.Hour}
	first := testenv.Get(t, 0)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			w := newKeyTheftSimulation(t, seed, exposures)
			for range 20 {
				w.actRandomly()
				w.checkWarnings()
				for range w.rand.IntN(3) {
					w.passTime(chooseFrom(w.rand, waits...))
					w.checkWarnings()
				}
			}
			for _, v := range w.victims {
				w.editDNS(v, "aliases")
			}
			w.passTime(62 * 24 * time.Hour) // also purges deleted domains, whose DNS is not checked
			issues := fmt.Sprint(w.ListIssues())
			if strings.Contains(issues, "compromised_keys") || strings.Contains(issues, "stolen_key_copies") {
				t.Errorf("issues after all copies were removed = %s, want none about keys", issues)
			}
		})
	}
	for _, kind := range []string{"published", "cached", "pasted", "deleted"} {
		if exposures[kind] == 0 && testenv.Integration {
			t.Errorf("no seed reached the exposure %q: %v", kind, exposures)
		}
	}
}

func chooseFrom[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// pastedRecordTTL is the TTL of a customer's own TXT record in seconds. It is longer than authd's.
const pastedRecordTTL = 3 * 3600

// A keyTheftSimulation holds an API server, a fake leader, customers, an attacker and a receiver.
type keyTheftSimulation struct {
	*testEnv
	rand      *rand.Rand
	victims   []*theftVictim
	exposures map[string]int
}

// A theftVictim is a domain, together with its customer's DNS records, the receiver's cache and the
// attacker's forgeries.
type theftVictim struct {
	id        state.ID
	aliases   map[string]string   // the owners of the customer's CNAMEs, by target
	pasted    txtRecord           // the customer's copy of a key, if any
	cache     map[txtRecord]int64 // Unix time of expiry
	forgeries []*forgedMail
}

type txtRecord struct{ owner, text string }

// A forgedMail is a message that the attacker signed with a stolen key.
type forgedMail struct {
	key       txtRecord
	message   []byte
	verifies  map[txtRecord]bool
	emergency string // its ID
	statedEnd int64  // the earliest end that a view has stated since the last action, or 0
}

func (f *forgedMail) noteEnd(end *time.Time) {
	if end != nil && (f.statedEnd == 0 || end.Unix() < f.statedEnd) {
		f.statedEnd = end.Unix()
	}
}

// noteExposure notes the end of e, unless e names the record of f as an exception.
func (f *forgedMail) noteExposure(e *api.Exposure) {
	if !slices.ContainsFunc(e.Remaining, func(r api.RemainingAccess) bool { return r.Record == f.key.owner }) {
		f.noteEnd(e.EndsAt)
	}
}

func newKeyTheftSimulation(t *testing.T, seed uint64, exposures map[string]int) *keyTheftSimulation {
	w := &keyTheftSimulation{testEnv: newTestEnv(t), rand: rand.New(rand.NewPCG(seed, 0)), exposures: exposures}
	for _, d := range []api.Domain{
		w.AddDelegatedDomain("acme", "send.a.example"),
		w.AddDomain("acme", "b.example", api.ModeCNAME),
		w.AddDomain("globex", "c.example", api.ModeCNAME),
	} {
		v := &theftVictim{id: w.StoredDomain(d.ID).ID, cache: map[txtRecord]int64{}}
		w.editDNS(v, "aliases")
		w.victims = append(w.victims, v)
	}
	w.passTime(chooseFrom(w.rand, time.Second, 48*time.Hour))
	return w
}

func (w *keyTheftSimulation) do(method, path, body string) servertest.Response {
	resp := w.Do(method, path, body)
	w.Log(w.ClusterTime, method, path, body, resp.Code)
	return resp
}

// actRandomly performs one random action of an operator or a customer.
func (w *keyTheftSimulation) actRandomly() {
	defer w.refreshCache()
	for _, v := range w.victims {
		for _, f := range v.forgeries {
			f.statedEnd = 0 // an action can extend an exposure
		}
	}
	v := chooseFrom(w.rand, w.victims...)
	before := w.State()
	d, exists := before.Domain(v.id)
	if !exists {
		return
	}
	path := "/v1/domains/" + v.id.String()
	switch n := w.rand.IntN(16); {
	case n < 6:
		body := api.StartEmergencyRequest{Reason: "stolen", AllKeys: n%3 == 0, StopSigning: w.rand.IntN(4) == 0}
		victims := w.victims
		if body.All = n < 2; !body.All {
			body.Domains = []string{v.id.String()}
			victims = []*theftVictim{v}
		}
		r := servertest.Decode[api.Rotation](w, w.do("POST", "/v1/rotations/emergency", servertest.MustJSON(w.T, body)))
		for _, v := range victims {
			w.stealKeys(before, v, body.AllKeys, r.ID, r.Exposure)
		}
	case n < 8:
		w.do("POST", path+"/rotate", "")
	case n < 9:
		w.do("POST", "/v1/rotations", `{"all":true}`)
	case n < 10:
		w.do("PATCH", "/v1/tenants/"+d.Tenant, fmt.Sprintf(`{"suspended":%t}`, w.rand.IntN(2) == 0))
	case n < 12 && d.State == state.DomainDeleting:
		w.do("POST", path+"/restore", "")
	case n < 12:
		if chooseFrom(w.rand, "delete", "delete", "purge") == "purge" {
			w.do("POST", path+"/purge?reason=abuse", "")
		} else {
			w.do("DELETE", path, "")
		}
	default:
		w.editDNS(v, chooseFrom(w.rand, "aliases", "one alias", "paste"))
	}
}

// editDNS changes the customer's DNS, and commits the DNS check that finds the change.
func (w *keyTheftSimulation) editDNS(v *theftVictim, setup string) {
	d, exists := w.State().Domain(v.id)
	if !exists || d.Mode != zone.ModeCNAME || d.State == state.DomainDeleting {
		return
	}
	w.Log(w.ClusterTime, "customer", d.ID, setup)
	check := health.Check{CountsAtOnce: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	w.FinishSweeps()
	if !slices.ContainsFunc(v.forgeries, func(f *forgedMail) bool { return f.key == v.pasted }) {
		delete(v.cache, v.pasted) // authd forgets a copy that is deleted before its key leaks
	}
	v.aliases = map[string]string{}
	v.pasted = txtRecord{}
	for _, r := range w.State().CheckedRecords(d) {
		f := health.Finding{Subject: r.Subject, Result: health.Good}
		switch slot, _ := d.SlotOf(r); {
		case setup == "paste" && slot.Stage == keys.Active:
			v.pasted = txtRecord{r.Owner.Host(), slot.Key.Payload}
			f.CopyOf = health.HashKey(slot.Key.Payload)
			f.TTL = pastedRecordTTL
		case setup == "one alias" && slot.Stage != keys.Active:
			f.Result = health.Bad
			f.Advice.Code = health.CodeRecordMissing
			f.TTL = 300
		default:
			v.aliases[r.Target.Host()] = r.Owner.Host()
		}
		check.Findings = append(check.Findings, f)
	}
	w.MustApply(state.NewDNSCheck(d, check))
}

// stealKeys forges a message with each key that v had in st and that has signed, or with all.
func (w *keyTheftSimulation) stealKeys(st state.State, v *theftVictim, all bool, emergency string, e *api.Exposure) {
	d, exists := st.Domain(v.id)
	if !exists {
		return
	}
	for s := range d.Slots() {
		if s.Stage == keys.NextKey && !all {
			continue
		}
		pair, err := w.OpenKey(d, s.Key)
		if err != nil {
			w.Fatal(err)
		}
		var signed bytes.Buffer
		message := strings.NewReader("From: ceo@" + d.Name.Host() + "\r\n\r\nPay this invoice.\r\n")
		options := &dkim.SignOptions{Domain: d.Name.Host(), Selector: s.Selector, Signer: pair.Signer()}
		if err := dkim.Sign(&signed, message, options); err != nil {
			w.Fatal(err)
		}
		f := &forgedMail{
			key:       txtRecord{s.Selector + "._domainkey." + d.Name.Host(), s.Key.Payload},
			message:   signed.Bytes(),
			verifies:  map[txtRecord]bool{},
			emergency: emergency,
		}
		f.noteExposure(e)
		v.forgeries = append(v.forgeries, f)
	}
}

// refreshCache makes the receiver cache every key record that it can currently resolve.
func (w *keyTheftSimulation) refreshCache() {
	for _, v := range w.victims {
		add := func(r txtRecord, ttl uint32) { v.cache[r] = max(v.cache[r], w.ClusterTime+int64(ttl)) }
		d, exists := w.State().Domain(v.id)
		if !exists {
			delete(v.cache, v.pasted) // authd cannot watch the records of a purged domain
			continue
		}
		add(v.pasted, pastedRecordTTL)
		for _, set := range w.State().ServedRRsets(d) {
			text := strings.Trim(strings.ReplaceAll(set.Values()[0], `" "`, ""), `"`)
			add(txtRecord{set.Owner.Host(), text}, set.TTL)
			add(txtRecord{v.aliases[set.Owner.Host()], text}, set.TTL)
		}
	}
}

// verifiesUntil returns the latest expiry of the cached records with which f verifies, or 0.
func (v *theftVictim) verifiesUntil(f *forgedMail) (until int64) {
	for r, expiry := range v.cache {
		if _, known := f.verifies[r]; !known && r.owner == f.key.owner {
			lookup := func(string) ([]string, error) { return []string{r.text}, nil }
			results, err := dkim.VerifyWithOptions(bytes.NewReader(f.message), &dkim.VerifyOptions{LookupTXT: lookup})
			f.verifies[r] = err == nil && results[0].Err == nil
		}
		if f.verifies[r] {
			until = max(until, expiry)
		}
	}
	return until
}

// passTime advances the clock by at least d, and does the leader's work when it is due.
func (w *keyTheftSimulation) passTime(d time.Duration) {
	w.Log(w.ClusterTime, "pass", d)
	for end := w.ClusterTime + int64(d/time.Second); ; {
		w.refreshCache()
		w.RunKeyJobs()
		w.refreshCache()
		if w.ClusterTime >= end {
			return
		}
		next := end
		if at := w.State().NextTaskAt(); at != 0 {
			next = min(next, max(at, w.ClusterTime))
		}
		w.AdvanceTime(time.Duration(next-w.ClusterTime) * time.Second)
	}
}

// checkWarnings compares the warnings in the API with the receiver's verdicts.
func (w *keyTheftSimulation) checkWarnings() {
	for _, v := range w.victims {
		for _, f := range v.forgeries {
			until := v.verifiesUntil(f)
			if until > w.ClusterTime {
				w.readWarnings(v, f)
			}
			if f.statedEnd != 0 && until > f.statedEnd {
				w.Fatalf("%s of %s verifies until %d, but a view stated %d", f.key.owner, v.id, until, f.statedEnd)
			}
		}
	}
}

// readWarnings checks that authd warns of f, which verifies, and notes the ends that it states.
func (w *keyTheftSimulation) readWarnings(v *theftVictim, f *forgedMail) {
	d, exists := w.State().Domain(v.id)
	issue := api.IssueCompromisedKeys
	isMarking := func(r *state.Rotation) bool { return r.Marking && r.IsEmergency() }
	if exists && v.pasted == f.key && !slices.ContainsFunc(w.State().Rotations(), isMarking) {
		issue = api.IssueStolenKeyCopies
	}
	f.noteEnd(w.findIssue(issue).Until)
	if !exists {
		w.exposures["deleted"]++
		return
	}
	f.noteExposure(w.GetRotation(f.emergency).Exposure)
	details := w.GetDetails(v.id.String())
	kind, code := "cached", ""
	switch {
	case v.pasted == f.key:
		kind, code = "pasted", "stolen_key_published"
		if f.statedEnd != 0 {
			w.Fatalf("%s of %s is pasted, but a view stated the end %d", f.key.owner, v.id, f.statedEnd)
		}
	case strings.Contains(servertest.MustJSON(w.T, details.Keys), f.key.text):
		kind, code = "published", "key_compromised"
	}
	w.exposures[kind]++
	// A domain that does not sign has a more basic problem, and a sweep may not have reached d yet.
	mustWarn := code != "" && w.State().Sending().CanSign(d) &&
		!w.State().RotationsNeedAdvance() && !w.State().IsRescheduling()
	if mustWarn && !details.Domain.HasProblem(code) {
		w.Fatalf("%s is %s, but the problems %+v lack %s", f.key.owner, kind, details.Domain.Problems, code)
	}
}

// An idle cluster commits nothing, so the warning must expire at the stated time without a write.
func TestCompromisedKeyWarningEndsWithoutWrite(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"all":true,"stop_signing":true,"reason":"x"}`)
	env.RunKeyJobs()
	env.AdvanceTime(11 * time.Minute)
	env.RunKeyJobs()
	env.AdvanceTime(env.findIssue("compromised_keys").Until.Sub(env.Now) - time.Second)
	env.wantIssues("warning compromised_keys")
	env.AdvanceTime(time.Second)
	env.wantIssues()
}
