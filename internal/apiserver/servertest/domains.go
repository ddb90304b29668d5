package servertest

import (
	"net/http"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/keys"
)

// This file has what happens to domains in tests of several subjects.

// Publish does what the rotator does when a domain lacks a standby.
func (e *Env) PublishStandby(domainID string) {
	e.Helper()
	id, err := state.ParseID(domainID)
	if err != nil {
		e.Fatal(err)
	}
	material, err := e.GenerateNextKeys(e.Context(), fairqueue.Flow{Bucket: "test"}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		e.Fatal(err)
	}
	step := keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}
	results, _, err := e.Propose(e.Context(), cluster.Actor{ID: "rotator"}, state.StepKey{Domain: id, Step: step, Material: &material[0]})
	if err != nil || results[0].Rejection != nil {
		e.Fatal(err, results)
	}
}

// Saw commits a DNS check that found these DKIM records of a domain in mode cname, and no others. All nodes answer its
// first keys by then.
func (e *Env) ObserveDKIMRecords(domain string, records ...state.ObservedRecord) {
	e.Helper()
	d := e.DomainByName(domain)
	if d.State == state.DomainPending {
		e.ConfirmStandbys(d.ID.String())
	}
	cmd := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount())}
	for i := range cmd.Records {
		cmd.Records[i].Status = state.StatusMissing
	}
	copy(cmd.Records, records)
	e.MustApply(cmd)
}

// Points has the customer's DNS answer what a domain needs, but for records whose names contain a word.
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

// Rotation is a rotation of many domains as the API shows it.
func (e *Env) GetRotation(id string) api.BulkRotation {
	e.Helper()
	return Decode[api.BulkRotation](e, e.MustDo(http.StatusOK, "GET", "/v1/rotations/"+id, ""))
}

// AtVendor has a mail vendor's connector say how a domain stands there.
func (e *Env) ReportVendorState(domain, vendor string, status state.VendorState, reason string) {
	e.Helper()
	e.MustApply(state.RecordVendorStatus{Name: vendor, Domains: []state.VendorDomainReport{{Domain: e.DomainByName(domain).ID, VendorReport: state.VendorReport{State: status, Reason: reason}}}})
}

// ConnectorReports has a mail vendor's connector report how the whole account stands.
func (e *Env) ReportVendorAccount(vendor, problem string) {
	e.Helper()
	e.MustApply(state.RecordVendorStatus{Name: vendor, Account: &state.VendorAccount{Kind: "ses", Problem: problem}})
}

// DomainOf is a domain as the token of a scope sees it.
func (e *Env) GetDomainAs(scope, domain string) api.Domain {
	e.Helper()
	return Decode[api.Domain](e, e.As(scope, "GET", "/v1/domains/"+domain, ""))
}
