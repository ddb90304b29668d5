package servertest

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/keys"
	"authd/state"
	"authd/state/health"
)

// This file holds domain helpers that the tests of several packages share.

// RunKeyJobs does the leader's work that is due, with all name servers up to date: it
// finishes sweeps, and publishes, activates and revokes keys. It advances the time by a few seconds.
func (e *Env) RunKeyJobs() {
	e.Helper()
	for range 100 {
		e.AdvanceTime(time.Second)
		e.MustApply(state.RecordWatermarks{Servers: keys.Never, FastestServer: keys.Never})
		e.AdvanceTime(time.Second)
		e.FinishSweeps()
		st := e.State()
		for q := range state.NumQueues {
			for task := range st.Tasks(q, state.Task{}, e.ClusterTime) {
				fresh, err := e.GenerateKeys(e.Context(), task.Domain.ID, task.Algorithms, false)
				if err != nil {
					e.Fatal(err)
				}
				e.MustApply(state.AdvanceDomain{ID: task.Domain.ID, Keys: fresh, Rotate: task.Rotate})
			}
		}
		for _, r := range st.Rotations() {
			if st.StoresEmergencyEnds() && st.AwaitsRevocation(r) && st.KeyStatus().HasRevokedKeys(r) {
				e.MustApply(state.ConfirmRevocation{Rotation: r.ID})
			}
		}
		if e.State().Index() == st.Index() {
			return
		}
	}
	e.Fatal("key steps are still due after 100 rounds")
}

// FinishSweeps applies changes of tenants, pools and zones, and rotation orders, to all domains.
func (e *Env) FinishSweeps() {
	e.Helper()
	for e.State().IsRescheduling() {
		e.MustApply(state.Reschedule{})
	}
	for e.State().RotationsNeedAdvance() {
		e.MustApply(state.AdvanceRotations{})
	}
}

// StoredDomain returns the state's domain with the given ID.
func (e *Env) StoredDomain(id string) *state.Domain {
	e.Helper()
	parsed, err := state.ParseID(id)
	d, ok := e.State().Domain(parsed)
	if err != nil || !ok {
		e.Fatalf("no domain has the ID %q", id)
	}
	return d
}

// ObserveRecords commits a requested check of d with the given result for each record. The last
// result applies to all remaining records, and bad records are missing. DMARC accepts all From names.
func (e *Env) ObserveRecords(d api.Domain, results ...health.Result) {
	e.Helper()
	e.observe(e.StoredDomain(d.ID), results...)
}

// ObserveAllRecords commits a requested check that found all records of a tenant's domain.
func (e *Env) ObserveAllRecords(domain, tenant string) {
	e.Helper()
	for _, d := range e.State().DomainsNamed(MustName(domain)) {
		if d.Tenant == tenant {
			e.observe(d, health.Good)
		}
	}
}

func (e *Env) observe(d *state.Domain, results ...health.Result) {
	e.Helper()
	c := health.Check{CountsAtOnce: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for i, r := range e.State().CheckedRecords(d) {
		f := health.Finding{Subject: r.Subject, Result: results[min(i, len(results)-1)]}
		switch {
		case f.Result == health.Bad:
			f.Advice.Code = health.CodeRecordMissing
		case f.Result == health.Partial:
			f.Advice.Code = "record-not-on-all-nameservers"
		case r.Type == "TXT":
			f.CopyOf = health.HashKey(r.Value)
		case r.Subject.IsKeyOrNSRecord():
			c.SigningScopeLabelCount = uint8(d.RegisteredDomain.NumLabels())
		}
		c.Findings = append(c.Findings, f)
	}
	for i, from := range d.FromNames {
		if from != d.Name {
			c.Findings = append(c.Findings, health.Finding{Subject: health.FromName(i), Result: health.Good})
		}
	}
	e.MustApply(state.NewDNSCheck(d, c))
}

// SetCustomerRecords makes the fake DNS serve the records that d requires. If except is not empty,
// records whose names contain it are omitted.
func (e *Env) SetCustomerRecords(d api.Domain, except string) {
	e.Helper()
	e.DNS.NS, e.DNS.CNAMEs = nil, map[string]string{}
	for _, r := range d.Records {
		switch {
		case except != "" && strings.Contains(r.Name, except):
		case r.Type == "NS":
			e.DNS.NS = append(e.DNS.NS, MustName(r.Value))
		default:
			e.DNS.CNAMEs[r.Name] = r.Value
		}
	}
}

// GetRotation returns a rotation from the API.
func (e *Env) GetRotation(id string) api.Rotation {
	e.Helper()
	return Decode[api.Rotation](e, e.MustDo(http.StatusOK, "GET", "/v1/rotations/"+id, ""))
}

// GetDomainAs returns a domain from the API, using the token of the given role.
func (e *Env) GetDomainAs(role, domain string) api.Domain {
	e.Helper()
	return Decode[api.Domain](e, e.DoAs(role, "GET", "/v1/domains/"+domain, ""))
}

// RecordPatch returns the body of a PATCH request for records, with one item. The argument rrset
// has the form "www/A", and fields is a JSON object with the item's other fields.
func RecordPatch(rrset, fields string) string {
	name, rrType, _ := strings.Cut(rrset, "/")
	return fmt.Sprintf(`{"items":[{"name":%q,"type":%q,%s]}`, name, rrType, strings.TrimPrefix(fields, "{"))
}

// RecordDeletion returns the body of a PATCH request that deletes rrset, as in "www/A".
func RecordDeletion(rrset string) string { return RecordPatch(rrset, `{"values":[]}`) }

// HasRRset reports whether the record list at path contains rrset, as in "www/A".
func (e *Env) HasRRset(path, rrset string) bool {
	e.Helper()
	name, rrType, _ := strings.Cut(rrset, "/")
	return len(Decode[api.RecordList](e,
		e.MustDo(http.StatusOK, "GET", path+"?name="+name+"&type="+rrType, "")).Items) > 0
}
