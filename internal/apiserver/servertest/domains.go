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
func (h *Env) PublishStandby(token string) {
	h.Helper()
	id, err := state.ParseID(token)
	if err != nil {
		h.Fatal(err)
	}
	all, err := h.GenerateNextKeys(h.Context(), fairqueue.Flow{Bucket: "test"}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		h.Fatal(err)
	}
	step := keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}
	results, _, err := h.Propose(h.Context(), cluster.Actor{ID: "rotator"}, state.StepKey{Domain: id, Step: step, Material: &all[0]})
	if err != nil || results[0].Rejection != nil {
		h.Fatal(err, results)
	}
}

// Saw commits a DNS check that found these DKIM records of a domain in mode cname, and no others. All nodes answer its
// first keys by then.
func (h *Env) ObserveDKIMRecords(domain string, records ...state.ObservedRecord) {
	h.Helper()
	d := h.DomainByName(domain)
	if d.State == state.DomainPending {
		h.ConfirmStandbys(d.ID.String())
	}
	found := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount())}
	for i := range found.Records {
		found.Records[i].Status = state.StatusMissing
	}
	copy(found.Records, records)
	h.MustApply(found)
}

// Points has the customer's DNS answer what a domain needs, but for records whose names contain a word.
func (h *Env) SetCustomerRecords(d api.Domain, but string) {
	h.Helper()
	h.DNS.NS, h.DNS.CNAMEs = nil, map[string]string{}
	for _, r := range d.Records {
		switch {
		case but != "" && strings.Contains(r.Name, but):
		case r.Type == "NS":
			h.DNS.NS = append(h.DNS.NS, MustName(r.Value))
		default:
			h.DNS.CNAMEs[r.Name] = r.Value
		}
	}
}

// Rotation is a rotation of many domains as the API shows it.
func (h *Env) GetRotation(id string) api.BulkRotation {
	h.Helper()
	return Decode[api.BulkRotation](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations/"+id, ""))
}

// AtVendor has a mail vendor's connector say how a domain stands there.
func (h *Env) ReportVendorState(domain, vendor string, is state.VendorState, reason string) {
	h.Helper()
	h.MustApply(state.RecordVendorStatus{Name: vendor, Domains: []state.VendorDomainReport{{Domain: h.DomainByName(domain).ID, VendorReport: state.VendorReport{State: is, Reason: reason}}}})
}

// ConnectorReports has a mail vendor's connector report how the whole account stands.
func (h *Env) ReportVendorAccount(vendor, problem string) {
	h.Helper()
	h.MustApply(state.RecordVendorStatus{Name: vendor, Account: &state.VendorAccount{Kind: "ses", Problem: problem}})
}

// DomainOf is a domain as the token of a scope sees it.
func (h *Env) GetDomainAs(scope, domain string) api.Domain {
	h.Helper()
	return Decode[api.Domain](h, h.As(scope, "GET", "/v1/domains/"+domain, ""))
}
