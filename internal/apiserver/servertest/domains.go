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
func (h *House) Publish(token string) {
	h.Helper()
	id, err := state.ParseID(token)
	if err != nil {
		h.Fatal(err)
	}
	all, err := h.NextKeys(h.Context(), fairqueue.Flow{Share: "test"}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		h.Fatal(err)
	}
	step := keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}
	results, _, err := h.Propose(h.Context(), cluster.Actor{ID: "rotator"}, state.StepKey{Domain: id, Step: step, Material: &all[0]})
	if err != nil || results[0].Refusal != nil {
		h.Fatal(err, results)
	}
}

// Saw commits a DNS check that found these DKIM records of a domain in mode cname, and no others. All nodes answer its
// first keys by then.
func (h *House) Saw(domain string, records ...state.SeenRecord) {
	h.Helper()
	d := h.Named(domain)
	if d.State == state.Pending {
		h.Confirm(d.ID.String())
	}
	found := state.NoteDNSCheck{ID: d.ID, Records: make([]state.SeenRecord, d.SeenCount())}
	for i := range found.Records {
		found.Records[i].Status = state.Missing
	}
	copy(found.Records, records)
	h.Apply(found)
}

// Points has the customer's DNS answer what a domain needs, but for records whose names contain a word.
func (h *House) Points(d api.Domain, but string) {
	h.Helper()
	h.DNS.NS, h.DNS.Aliases = nil, map[string]string{}
	for _, r := range d.Records {
		switch {
		case but != "" && strings.Contains(r.Name, but):
		case r.Type == "NS":
			h.DNS.NS = append(h.DNS.NS, MustName(r.Value))
		default:
			h.DNS.Aliases[r.Name] = r.Value
		}
	}
}

// Rotation is a rotation of many domains as the API shows it.
func (h *House) Rotation(id string) api.FleetRotation {
	h.Helper()
	return Read[api.FleetRotation](h, h.Must(http.StatusOK, "GET", "/v1/rotations/"+id, ""))
}

// AtVendor has a mail vendor's connector say how a domain stands there.
func (h *House) AtVendor(domain, vendor string, is state.VendorState, reason string) {
	h.Helper()
	h.Apply(state.NoteVendor{Name: vendor, Domains: []state.DomainAtVendor{{Domain: h.Named(domain).ID, VendorReport: state.VendorReport{State: is, Reason: reason}}}})
}

// ConnectorReports has a mail vendor's connector report how the whole account stands.
func (h *House) ConnectorReports(vendor, problem string) {
	h.Helper()
	h.Apply(state.NoteVendor{Name: vendor, Account: &state.VendorAccount{Kind: "ses", Problem: problem}})
}

// DomainOf is a domain as the token of a scope sees it.
func (h *House) DomainOf(scope, domain string) api.Domain {
	h.Helper()
	return Read[api.Domain](h, h.As(scope, "GET", "/v1/domains/"+domain, ""))
}
