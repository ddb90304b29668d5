package domains_test

import (
	"fmt"
	"maps"
	"math/big"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/importfile"
	dkimsurvey "authd/internal/survey"
	"authd/keys"
	"authd/zone"
)

// This test surveys customers with all combinations of records at up to three selectors. It then
// imports them, changes only the operator's zone, and tries to replace their keys.
func TestSurveyPredictsRotationAfterImport(t *testing.T) {
	r := &surveyResolver{T: t, records: map[string][]string{}, privateKeyFiles: fstest.MapFS{}, primesByBitSize: map[int][]*big.Int{}}
	// A letter describes one selector: a CNAME to the customer's own name, to its own name with a
	// lost private key or with an empty key, to a shared name, to a vendor or to a foreign name; a
	// TXT record; nothing.
	shapes := []string{""}
	maxSelectors := 3
	if testing.Short() {
		maxSelectors = 2
	}
	for i := 0; len(shapes[i]) < maxSelectors; i++ {
		for _, kind := range "olesvftn" {
			if shapes[i] == "" || kind != 'l' {
				shapes = append(shapes, shapes[i]+string(kind))
			}
		}
	}
	list := "tenant,domain,selector\n"
	for n, shape := range shapes[1:] {
		if n%2 == 0 {
			list += r.addCustomer(shape, "ses", "v", 4*n+3)
		}
		list += r.addCustomer(shape, "mk", shape, 4*n)
	}
	customers, bad, err := importfile.ReadCustomers(strings.NewReader(list))
	if err != nil || len(bad) > 0 {
		t.Fatalf("ReadCustomers() returned bad lines %v and error %v, want neither", bad, err)
	}
	files, err := dkimsurvey.FindKeyFiles(r.privateKeyFiles, "/keys")
	if err != nil {
		t.Fatal(err)
	}
	served := *r
	served.records = maps.Clone(r.records)
	report, err := dkimsurvey.Run(t.Context(), dkimsurvey.Config{Resolvers: []netip.AddrPort{served.serve()}}, customers)
	if err != nil {
		t.Fatal(err)
	}
	pattern, err := dkimsurvey.ParsePattern("{selector}.{tenant}.old.test")
	if err != nil {
		t.Fatal(err)
	}
	rows := slices.Collect(strings.Lines(string(report.ImportCSV(files, pattern))))
	r.importList(newFixture(t), strings.Join(rows, ""), len(rows)-1)

	header := rows[0]
	numRotated := 0
	for _, c := range report.Customers {
		if strings.HasSuffix(c.CNAMETarget, "amazonses.com") != (c.Outcome == dkimsurvey.OutcomeVendor) {
			t.Errorf("%s points to %q, but has the outcome %s", c.Domain, c.CNAMETarget, c.Outcome)
		}
		rotated := false
		if c.ExclusionReason == "" {
			rows = rows[1:]
			h := newFixture(t)
			item := r.importList(h, header+rows[0], 1)[0]
			lost := h.selectorsWithLostKeys(item)
			if !slices.Equal(lost, c.ReplacedSelectors) || len(lost) > 0 && c.Outcome == dkimsurvey.OutcomeNothingToDo {
				t.Errorf("%s has the outcome %s and replaced selectors %q, but loses the keys at %q", c.Domain, c.Outcome, c.ReplacedSelectors, lost)
			}
			rotated = r.canReplaceKeys(h, item)
		}
		if rotated != (c.Outcome == dkimsurvey.OutcomeNothingToDo || c.Outcome == dkimsurvey.OutcomeSecondKey) {
			t.Errorf("%s has the outcome %s, but keys replaced = %t", c.Domain, c.Outcome, rotated)
		}
		if rotated && len(c.ReplacedSelectors) == 0 {
			numRotated++
		}
	}
	t.Log(report.OutcomeCounts)
	if got := report.OutcomeCounts[dkimsurvey.OutcomeNothingToDo]; got != numRotated || got == 0 {
		t.Errorf("survey counts %d customers with nothing to do, want %d and at least one", got, numRotated)
	}
}

// addCustomer publishes the records that shape describes, and returns their line of the list.
func (r *surveyResolver) addCustomer(name, selectorPrefix, shape string, firstKey int) string {
	var selectors []string
	for i, kind := range shape {
		selector := fmt.Sprint(selectorPrefix, i+1)
		selectors = append(selectors, selector)
		owner := selector + "._domainkey." + name + ".example."
		target := selector + ".org_" + name + ".old.test."
		key := firstKey + i
		switch kind {
		case 'n':
			continue
		case 't':
			target = owner
		case 's':
			target, key = selector+".old.test.", -1
		case 'v':
			target = selector + name + ".dkim.amazonses.com."
		case 'f':
			target = selector + name + ".provider.test."
		}
		r.records[owner] = []string{"CNAME " + target}
		switch kind {
		case 'e':
			r.records[target] = []string{`TXT "v=DKIM1; p="`}
		case 'v', 'l':
			r.records[target] = []string{publicKeyRecord(r.primePair(512, key+2))}
		default:
			r.records[target] = []string{r.newKeyFileAndRecord(key)}
		}
	}
	return fmt.Sprintf("Org_%s,%s.example,%s\n", name, name, strings.Join(selectors, ";"))
}

// selectorsWithLostKeys returns the selectors at which receivers would no longer find the key if
// the operator's names pointed to authd.
func (h *fixture) selectorsWithLostKeys(item api.ImportItem) (lost []string) {
	if item.CNAMETargets == nil {
		return nil
	}
	for i, target := range item.CNAMETargets.DKIM {
		if !strings.HasSuffix(target, ".old.test") {
			continue
		}
		selector := item.CNAMELabels.DKIM[i]
		old, err := keys.ParseRecord(strings.Join(h.DNS.TXT(selector+"._domainkey."+item.Domain), ""))
		if err == nil && !slices.Contains(h.servedTXT(h.DomainByName(item.Domain).Targets.Keys[i].Name.Host()), old.Payload()) {
			lost = append(lost, selector)
		}
	}
	return lost
}

// canReplaceKeys points the operator's names to authd, as docs/how-to/script.md describes. It
// reports whether three rotations in a row succeed and remove the old keys from all of the domain's
// selectors.
func (r *surveyResolver) canReplaceKeys(h *fixture, item api.ImportItem) bool {
	h.DNS.CNAMEs = map[string]string{}
	d := h.DomainByName(item.Domain)
	for i, selector := range item.CNAMELabels.DKIM {
		if item.CNAMETargets != nil && i < len(item.CNAMETargets.DKIM) && strings.HasSuffix(item.CNAMETargets.DKIM[i], ".old.test") {
			h.DNS.CNAMEs[selector+"._domainkey."+item.Domain] = d.Targets.Keys[i].Name.Host()
		}
	}
	oldTXT := h.DNS.TXT
	receiverTXT := func(name string) []string {
		if target := h.DNS.CNAMEs[name]; target != "" {
			return h.servedTXT(target)
		}
		return oldTXT(name)
	}
	for range 3 {
		h.DNS.TXT = func(name string) []string {
			if h.DNS.CNAMEs[name] != "" {
				return nil // DNS checks stop at authd's own zones
			}
			return oldTXT(name)
		}
		h.mustVerify(item.Domain)
		h.runKeySteps(item.Domain)
		old, _ := h.DomainByName(item.Domain).Ring().ActiveKey(keys.RSA2048)
		if h.Do("POST", "/v1/domains/"+item.Domain+"/rotate", "{}").Code != http.StatusOK {
			return false
		}
		h.DNS.TXT = receiverTXT
		h.checkMailVerifies(item.Domain)
		h.runKeySteps(item.Domain)
		if slices.Contains(receiverTXT(d.Selector(old)+"._domainkey."+item.Domain), old.Payload) {
			return false
		}
	}
	return !slices.ContainsFunc(item.CNAMELabels.DKIM, func(selector string) bool {
		name := selector + "._domainkey." + item.Domain
		return h.DNS.CNAMEs[name] == "" && len(oldTXT(name)) > 0
	})
}

// servedTXT returns the TXT records that authd serves at name.
func (h *fixture) servedTXT(name string) (texts []string) {
	index := zone.NewIndex()
	editor := index.Edit()
	h.State().PublishAllToIndex(editor)
	editor.Commit()
	query, err := new(dns.Msg).SetQuestion(name+".", dns.TypeTXT).Pack()
	if err != nil {
		h.Fatal(err)
	}
	var reply dns.Msg
	if err := reply.Unpack(zone.NewResponder(index, "").Reply(nil, query, true)); err != nil {
		h.Fatal(err)
	}
	for _, rr := range reply.Answer {
		texts = append(texts, strings.Join(rr.(*dns.TXT).Txt, ""))
	}
	return texts
}

// runKeySteps does the rotator's work for several weeks, except for activating keys.
func (h *fixture) runKeySteps(domain string) {
	id := h.DomainByName(domain).ID
	for range 5 {
		h.AdvanceTime(8 * 24 * time.Hour)
		for _, task := range h.State().DueTasksAfter(state.DueTask{}, 10, h.ClusterTime) {
			switch step := task.Step; step.Kind {
			case keys.StepPublish:
				h.PublishStandby(id.String())
			case keys.StepConfirm, keys.StepDelete:
				h.MustApply(state.StepKey{Domain: id, Step: step})
			case keys.StepRevoke:
				step.Usage = &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: true}
				h.MustApply(state.StepKey{Domain: id, Step: step})
			}
		}
	}
}
