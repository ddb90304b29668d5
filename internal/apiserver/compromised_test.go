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
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/zone"
)

// TestCompromisedKeyIsReported runs random emergencies while time passes. The oracle is a receiver
// that verifies an attacker's mail with go-msgauth, through a cache that keeps every answer for its
// full TTL. While the receiver accepts a forgery, every view must warn, and no view may state a
// time before the last acceptance.
func TestCompromisedKeyIsReported(t *testing.T) {
	seeds := 40
	if testing.Short() {
		seeds = 1
	}
	exposures := map[string]int{}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			w := newKeyTheftSimulation(t, uint64(seed), exposures)
			for range 20 {
				w.actRandomly()
				w.checkWarningsMatchReceiver()
				for range w.rand.IntN(3) {
					w.passTime(chooseFrom(w.rand, time.Second, 5*time.Minute, 50*time.Minute, 3*time.Hour, 9*24*time.Hour))
					w.checkWarningsMatchReceiver()
				}
			}
			w.endAllExposures()
		})
	}
	t.Logf("accepted forgeries by exposure: %v", exposures)
	for _, kind := range []string{"active", "published", "cached", "customer_txt_record", "dropped", "deleted"} {
		if exposures[kind] == 0 && !testing.Short() {
			t.Errorf("no seed reached the exposure %q", kind)
		}
	}
}

func chooseFrom[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// pastedRecordTTLSeconds is the TTL of a customer's own TXT record in seconds. It is longer than
// authd's.
const pastedRecordTTLSeconds = 3 * 3600

// A keyTheftSimulation simulates key thefts. It holds an API server, a fake leader, customers, an
// attacker and a mail receiver.
type keyTheftSimulation struct {
	*testEnv
	browser          *browser
	rand             *rand.Rand
	victims          []*theftVictim
	latestRotationID string // the ID of the latest bulk rotation
	exposureCounts   map[string]int
	history          []string
}

// A theftVictim is a domain, together with its customer's DNS records, the receiver's cache and the
// attacker's forgeries.
type theftVictim struct {
	name                  string
	id                    state.ID
	cnameTargetsByOwner   map[string]string           // all CNAME targets by owner; nil if delegated
	publishedCNAMEs       map[string]string           // the CNAMEs that the customer has now
	pastedTXTRecords      map[string]string           // the customer's TXT records
	receiverCacheExpiries map[string]map[string]int64 // expiry by owner and TXT value
	lastSigningKeyID      uint32                      // the key that was last seen signing
	hadEmergency          bool                        // an emergency was accepted for the domain
	forgeriesByKeyID      map[uint32]*forgedMail

	// signingKeyAtStoreLeak is the ID of the key that was signing when the key store last leaked.
	// Repeating the request while that key signs reports the same theft, not a new one; see
	// [keys.Ring.RotateAfterStoreCompromise].
	signingKeyAtStoreLeak uint32
}

// A forgedMail is a message that the attacker signed with a stolen key.
type forgedMail struct {
	keyRecordName       string // of the key record
	message             []byte
	verifiesByTXTValue  map[string]bool // by TXT value
	reportedExposureEnd int64           // earliest end of exposure reported since the last action, or 0
}

func newKeyTheftSimulation(t *testing.T, seed uint64, exposures map[string]int) *keyTheftSimulation {
	w := &keyTheftSimulation{testEnv: newTestEnv(t), rand: rand.New(rand.NewPCG(seed, 0)), exposureCounts: exposures}
	w.browser = newBrowser(w.testEnv)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(strings.Join(w.history, "\n"))
		}
	})
	for _, d := range []api.Domain{
		w.AddDelegatedDomain("acme", "send.a.example"), w.AddDomain("acme", "b.example", api.ModeCNAME), w.AddDomain("globex", "c.example", api.ModeCNAME),
	} {
		v := &theftVictim{name: d.Domain, id: w.DomainByName(d.Domain).ID, receiverCacheExpiries: map[string]map[string]int64{}, forgeriesByKeyID: map[uint32]*forgedMail{}}
		if d.Mode == api.ModeCNAME {
			v.cnameTargetsByOwner = map[string]string{}
			for _, r := range d.Records[:3] {
				v.cnameTargetsByOwner[strings.TrimSuffix(r.Name, ".")] = strings.TrimSuffix(r.Value, ".")
			}
			v.publishedCNAMEs = v.cnameTargetsByOwner
		}
		w.victims = append(w.victims, v)
	}
	w.passTime(chooseFrom(w.rand, time.Second, 48*time.Hour))
	return w
}

// do sends a request and reports whether it was accepted.
func (w *keyTheftSimulation) do(method, path, body string) (servertest.Response, bool) {
	resp := w.Do(method, path, body)
	w.history = append(w.history, fmt.Sprintf("%d %s %s %s: %d", w.ClusterTime, method, path, body, resp.Code))
	return resp, resp.Code/100 == 2
}

// propose applies a command and reports whether it changed anything.
func (w *keyTheftSimulation) propose(c state.Command) bool {
	results, _, err := w.Propose(w.Context(), cluster.Actor{ID: "key-rotator"}, c)
	if err != nil {
		w.Fatal(err)
	}
	w.refreshReceiverCache()
	return results[0].Rejection == nil && results[0].Changed
}

// actRandomly performs one random action of an operator or a customer.
func (w *keyTheftSimulation) actRandomly() {
	defer w.refreshReceiverCache()
	w.resetReportedExposureEnds()
	v := chooseFrom(w.rand, w.victims...)
	d, exists := w.State().Domain(v.id)
	if !exists {
		return
	}
	path := "/v1/domains/" + v.id.String()
	store := w.rand.IntN(3) == 0
	emergency := fmt.Sprintf(`"emergency":true,"reason":"stolen","old_key_action":%q`, chooseFrom(w.rand, "retire", "revoke", "revoke_when_switched"))
	if store {
		emergency += `,"compromise_scope":"all_keys"`
	}
	stolen := func(v *theftVictim, k keys.Key) bool {
		if store {
			v.signingKeyAtStoreLeak = v.lastSigningKeyID
		}
		return store || k.ID == v.lastSigningKeyID
	}
	before := w.State()
	switch n := w.rand.IntN(20); {
	case n < 5:
		if _, ok := w.do("POST", path+"/rotate", "{"+emergency+"}"); ok && !(store && v.signingKeyAtStoreLeak == v.lastSigningKeyID) {
			w.stealKeys(before, v, stolen)
		}
	case n < 7:
		if resp, ok := w.do("POST", "/v1/rotations", `{"scope":{"all":true},"canary_percentages":[30,100],`+emergency+"}"); ok {
			w.latestRotationID = servertest.Decode[api.BulkRotation](w, resp).ID
			for _, v := range w.victims {
				w.stealKeys(before, v, stolen)
			}
		}
		if w.rand.IntN(2) == 0 {
			w.do("PATCH", "/v1/rotations/"+w.latestRotationID, chooseFrom(w.rand, `{"state":"paused"}`, `{"state":"aborted"}`))
		}
	case n < 9 && w.latestRotationID != "":
		w.do("PATCH", "/v1/rotations/"+w.latestRotationID, fmt.Sprintf(`{"state":%q}`, chooseFrom(w.rand, "running", "paused", "aborted", "rolled_back")))
	case n < 10:
		w.do("POST", "/v1/rotations", `{"scope":{"all":true},"drill":true,"reason":"practice"}`)
	case n < 12:
		w.do("POST", path+"/rotate", chooseFrom(w.rand, `{}`, `{"rollback":true}`))
	case n < 13:
		w.do("PATCH", "/v1/tenants/"+d.Tenant, fmt.Sprintf(`{"suspended":%t}`, w.rand.IntN(2) == 0))
	case n < 15 && d.State == state.DomainDeleting:
		w.do("POST", path+"/restore", "")
	case n < 15:
		w.do("DELETE", path+chooseFrom(w.rand, "", "", "?now=true&reason=abuse"), "")
	case n < 16:
		w.history = append(w.history, fmt.Sprint(w.ClusterTime, " transfer ", v.name))
		if w.propose(state.TransferDomain{ID: v.id, Tenant: chooseFrom(w.rand, "acme", "globex")}) {
			w.stealKeys(before, v, func(_ *theftVictim, k keys.Key) bool { return k.Stage != keys.Standby })
		}
	case v.cnameTargetsByOwner != nil:
		w.editDNS(v, chooseFrom(w.rand, "aliases", "one alias", "paste"))
	}
}

// editDNS changes the customer's DNS, and commits the DNS check that finds the change.
func (w *keyTheftSimulation) editDNS(v *theftVictim, setup string) {
	d, exists := w.State().Domain(v.id)
	if !exists {
		return
	}
	active, _ := d.Ring().ActiveKey(keys.RSA2048)
	w.history = append(w.history, fmt.Sprint(w.ClusterTime, " customer ", v.name, ": ", setup))
	check := state.RecordDNSCheck{ID: v.id, Records: make([]state.ObservedRecord, d.NumRecordsToCheck())}
	v.publishedCNAMEs = map[string]string{}
	v.pastedTXTRecords = map[string]string{}
	for i := range 3 {
		owner := fmt.Sprintf("k%d._domainkey.%s", i+1, v.name)
		switch signs := int(active.Slot) == i+1; {
		case setup == "paste" && signs:
			v.pastedTXTRecords[owner] = active.Payload
			check.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: active.ID, TXTKeyChecksum: active.ID, CacheTTL: pastedRecordTTLSeconds}
		case setup == "one alias" && !signs:
			check.Records[i] = state.ObservedRecord{Status: state.StatusMissing, CacheTTL: 300}
		default:
			v.publishedCNAMEs[owner] = v.cnameTargetsByOwner[owner]
			check.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true}
		}
	}
	w.propose(check)
}

// stealKeys signs a forged message with each private key of v in st that satisfies match.
func (w *keyTheftSimulation) stealKeys(st state.State, v *theftVictim, match func(*theftVictim, keys.Key) bool) {
	d, exists := st.Domain(v.id)
	if !exists {
		return
	}
	v.hadEmergency = true
	for _, k := range d.Ring().Keys {
		if len(k.SealedPrivateKey) == 0 || !match(v, k) || v.forgeriesByKeyID[k.ID] != nil {
			continue
		}
		pair, err := w.OpenKey(d, k)
		if err != nil {
			w.Fatal(err)
		}
		var signed bytes.Buffer
		message := strings.NewReader("From: ceo@" + v.name + "\r\n\r\nPay this invoice.\r\n")
		if err := dkim.Sign(&signed, message, &dkim.SignOptions{Domain: v.name, Selector: d.Selector(k), Signer: pair.Signer()}); err != nil {
			w.Fatal(err)
		}
		v.forgeriesByKeyID[k.ID] = &forgedMail{keyRecordName: d.Selector(k) + "._domainkey." + v.name, message: signed.Bytes(), verifiesByTXTValue: map[string]bool{}}
	}
}

// resetReportedExposureEnds forgets the stated times, because an action such as a rollback can
// extend them.
func (w *keyTheftSimulation) resetReportedExposureEnds() {
	for _, v := range w.victims {
		for _, f := range v.forgeriesByKeyID {
			f.reportedExposureEnd = 0
		}
	}
}

// refreshReceiverCache makes the receiver cache every key record that it can currently resolve.
func (w *keyTheftSimulation) refreshReceiverCache() {
	st := w.State()
	for _, v := range w.victims {
		cacheRecord := func(owner, text string, ttl uint32) {
			if v.receiverCacheExpiries[owner] == nil {
				v.receiverCacheExpiries[owner] = map[string]int64{}
			}
			v.receiverCacheExpiries[owner][text] = max(v.receiverCacheExpiries[owner][text], w.ClusterTime+int64(ttl))
		}
		d, exists := st.Domain(v.id)
		if !exists {
			if v.pastedTXTRecords != nil {
				// Once the domain is deleted, authd cannot monitor the customer's own records.
				v.receiverCacheExpiries = nil
			}
			continue
		}
		if k, ok := d.Ring().ActiveKey(keys.RSA2048); ok {
			v.lastSigningKeyID = k.ID
		}
		for owner, text := range v.pastedTXTRecords {
			cacheRecord(owner, text, pastedRecordTTLSeconds)
		}
		for _, set := range st.ServedRRsets(d) {
			if set.Type != zone.TypeTXT {
				continue
			}
			var text []byte
			for data := set.Data[0]; len(data) > 0; data = data[1+int(data[0]):] {
				text = append(text, data[1:1+int(data[0])]...)
			}
			cacheRecord(set.Owner.Host(), string(text), set.TTL)
			for owner, target := range v.publishedCNAMEs {
				if target == set.Owner.Host() {
					cacheRecord(owner, string(text), set.TTL)
				}
			}
		}
	}
}

// forgeryVerifiesUntil returns the latest expiry of the cached records with which f verifies, or 0
// if there is none.
func (v *theftVictim) forgeryVerifiesUntil(f *forgedMail) (until int64) {
	for text, expiry := range v.receiverCacheExpiries[f.keyRecordName] {
		if _, known := f.verifiesByTXTValue[text]; !known {
			lookup := func(string) ([]string, error) { return []string{text}, nil }
			results, err := dkim.VerifyWithOptions(bytes.NewReader(f.message), &dkim.VerifyOptions{LookupTXT: lookup})
			f.verifiesByTXTValue[text] = err == nil && len(results) == 1 && results[0].Err == nil
		}
		if f.verifiesByTXTValue[text] {
			until = max(until, expiry)
		}
	}
	return until
}

// passTime advances the clock by d, and takes each of the leader's steps when it is due.
func (w *keyTheftSimulation) passTime(d time.Duration) {
	w.history = append(w.history, fmt.Sprint(w.ClusterTime, " pass ", d))
	for end := w.ClusterTime + int64(d/time.Second); ; {
		w.refreshReceiverCache()
		for w.runDueStep() {
		}
		if w.ClusterTime == end {
			return
		}
		next := end
		for d := range w.State().Domains(state.ID{}) {
			times := []int64{d.DeleteAt}
			for _, k := range d.Ring().Keys {
				times = append(times, k.RevokeDeadline)
			}
			for _, p := range d.Ring().PlannedSteps(w.State().RotationPolicy(d)) {
				times = append(times, p.Due)
			}
			for _, at := range times {
				if at > w.ClusterTime {
					next = min(next, at)
				}
			}
		}
		w.AdvanceTime(time.Duration(next-w.ClusterTime) * time.Second)
	}
}

// runDueStep takes one of the leader's due steps, and reports whether it changed the state.
func (w *keyTheftSimulation) runDueStep() bool {
	if due := w.State().Rotations().DueIDs(w.ClusterTime); len(due) > 0 {
		w.resetReportedExposureEnds()
		return w.propose(state.AdvanceRotation{ID: due[0]})
	}
	for _, task := range w.State().DueTasksAfter(state.DueTask{}, 100, w.ClusterTime) {
		if task.IsDomainExpiry {
			return w.propose(state.ExpireDomain{ID: task.Domain})
		}
		c := state.StepKey{Domain: task.Domain, Step: task.Step}
		switch task.Step.Kind {
		case keys.StepRevoke:
			c.Step.Usage = &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: w.rand.IntN(4) == 0}
		case keys.StepPublish:
			generated, err := w.GenerateNextKeys(w.Context(), fairqueue.Flow{Bucket: "test"}, task.Domain, []keys.Algorithm{keys.RSA2048})
			if err != nil {
				w.Fatal(err)
			}
			c.Material = &generated[0]
		}
		if w.propose(c) {
			return true
		}
	}
	return false
}

// checkWarningsMatchReceiver compares the warnings in the API and the console with the receiver's
// verdicts.
func (w *keyTheftSimulation) checkWarningsMatchReceiver() {
	w.Helper()
	for _, v := range w.victims {
		var accepted []uint32
		for id, f := range v.forgeriesByKeyID {
			until := v.forgeryVerifiesUntil(f)
			if f.reportedExposureEnd != 0 && until > f.reportedExposureEnd {
				w.Fatalf("key %d of %s verifies until %d, but a view reported %d", id, v.name, until, f.reportedExposureEnd)
			}
			if until > w.ClusterTime {
				accepted = append(accepted, id)
			}
		}
		if len(accepted) > 0 {
			w.checkWarnings(v, accepted)
		} else if _, exists := w.State().Domain(v.id); exists && !v.hadEmergency {
			if got := w.GetDomainAs("admin", v.id.String()).Compromised; got != nil {
				w.Fatalf("%s had no emergency, but compromised = %+v, want nil", v.name, got)
			}
		}
	}
}

// checkWarnings checks that all views warn of v, whose keys with the given IDs verify forged mail.
func (w *keyTheftSimulation) checkWarnings(v *theftVictim, accepted []uint32) {
	w.Helper()
	recordDeadline := func(until *time.Time, ids ...uint32) {
		for _, id := range ids {
			if f := v.forgeriesByKeyID[id]; until != nil && (f.reportedExposureEnd == 0 || until.Unix() < f.reportedExposureEnd) {
				f.reportedExposureEnd = until.Unix()
			}
		}
	}
	status := w.findIssue("compromised_keys")
	if status.Urgency == api.UrgencyLater {
		w.Fatalf("urgency = %q, want one that authd status reports as an issue", status.Urgency)
	}
	recordDeadline(status.ExpectedEndAt, accepted...)
	if s := w.State().SummarizeExposures(w.ClusterTime, 1); s.Until != 0 {
		// A limit of 1 simulates having too many domains to examine.
		recordDeadline(new(time.Unix(s.Until, 0)), accepted...)
	}
	clear(w.browser.cookies) // sessions expire as time passes
	if page := w.browser.signIn(w.TokensByScope["admin"]); !strings.Contains(page.mainText, "compromised key") {
		w.Fatalf("the console's overview does not warn of %s: %s", v.name, page.mainText)
	}
	_, exists := w.State().Domain(v.id)
	if !exists {
		w.exposureCounts["deleted"]++
		return
	}

	find := func(list []api.CompromiseWarning) *api.CompromiseWarning {
		if i := slices.IndexFunc(list, func(c api.CompromiseWarning) bool { return c.Domain == v.name }); i >= 0 {
			return &list[i]
		}
		return nil
	}
	path := "/domains/" + v.id.String()
	timeline := servertest.Decode[api.DomainTimeline](w, w.MustDo(http.StatusOK, "GET", "/v1"+path+"/timeline", ""))
	views := map[string]*api.CompromiseWarning{
		"domain":   w.GetDomainAs("admin", v.id.String()).Compromised,
		"check":    find(w.Explain("ceo@" + v.name).Compromised),
		"timeline": timeline.Compromised,
	}
	for name, c := range views {
		if c == nil {
			w.Fatalf("keys %v of %s verify forged mail, but the view %q does not warn", accepted, v.name, name)
		}
		recordDeadline(c.ExpectedEndAt, accepted...)
	}
	for _, id := range accepted {
		listedAs := id
		if !slices.ContainsFunc(timeline.Keys, func(k api.Key) bool { return k.ID == id }) {
			listedAs = 0
			w.exposureCounts["dropped"]++
		}
		i := slices.IndexFunc(timeline.Compromised.Keys, func(k api.CompromisedKey) bool { return k.ID == listedAs })
		if i < 0 {
			w.Fatalf("key %d of %s verifies forged mail, but the timeline lists %+v", id, v.name, timeline.Compromised.Keys)
		}
		key := timeline.Compromised.Keys[i]
		w.exposureCounts[key.ExposureReason]++
		recordDeadline(key.VerifiesUntil, id)
		if text, pasted := v.pastedTXTRecords[v.forgeriesByKeyID[id].keyRecordName]; pasted && v.forgeriesByKeyID[id].verifiesByTXTValue[text] {
			if c := views["domain"]; c.ExpectedEndAt != nil || !strings.Contains(c.Message, "customer deletes") {
				w.Fatalf("key %d of %s is pasted, but the warning is %+v", id, v.name, c)
			}
		}
	}
	page := w.browser.open("GET", path, nil).mainText
	if !strings.Contains(page, "Forged mail") || !strings.Contains(page, "Compromised.") || strings.Contains(page, "No action needed") {
		w.Fatalf("the console's page of %s does not warn in its summary and its timeline: %s", v.name, page)
	}
}

// endAllExposures ends every exposure, and checks that time alone then clears the warning.
func (w *keyTheftSimulation) endAllExposures() {
	w.Helper()
	w.resetReportedExposureEnds()
	for _, v := range w.victims {
		if v.cnameTargetsByOwner != nil {
			w.editDNS(v, "aliases")
		}
	}
	if _, ok := w.do("POST", "/v1/rotations", `{"scope":{"all":true},"emergency":true,"compromise_scope":"all_keys","old_key_action":"revoke","reason":"stolen"}`); !ok && w.State().DomainCount() > 0 {
		w.Fatal("the final emergency rotation was rejected, want it accepted")
	}
	w.passTime(72 * time.Hour)
	for _, issue := range w.ListIssues() {
		if strings.Contains(issue, "compromised_keys") {
			w.Errorf("issue after cleanup = %+v, want none", w.findIssue("compromised_keys"))
		}
	}
}

// An idle cluster commits nothing, so the warning must expire at the stated time without a write.
func TestCompromisedKeyWarningEndsWithoutWrite(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.a.example")
	env.ConfirmStandbys(d.ID)
	env.AdvanceTime(2 * time.Hour)
	env.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"stolen"}`)
	want := env.Now.Add(zone.TTLKey * time.Second)
	env.AdvanceTime(zone.TTLKey*time.Second - time.Second)
	if got := env.findIssue("compromised_keys").ExpectedEndAt; got == nil || !got.Equal(want) {
		t.Errorf("until = %v, want %v", got, want)
	}
	env.AdvanceTime(time.Second)
	if got := env.ListIssues(); len(got) > 0 {
		t.Errorf("ListIssues() = %q, want none", got)
	}
	if got := env.GetDomainAs("admin", d.ID).Compromised; got != nil {
		t.Errorf("compromised = %+v, want nil", got)
	}
}
