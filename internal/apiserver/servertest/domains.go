package servertest

import (
	"fmt"
	"net/http"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/keys"
)

// This file holds domain helpers that the tests of several packages share.

// PublishStandby publishes a new RSA standby key for a domain, as the rotator would.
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
	results, _, err := e.Propose(e.Context(), cluster.Actor{ID: "key-rotator"}, state.StepKey{Domain: id, Step: step, Material: &material[0]})
	if err != nil || results[0].Rejection != nil {
		e.Fatalf("publish standby key: error %v, results %v", err, results)
	}
}

// ObserveDKIMRecords commits a DNS check of a domain in CNAME mode, with the given observations for
// its first records and all others missing. For a pending domain, it first confirms the keys.
func (e *Env) ObserveDKIMRecords(domain string, records ...state.ObservedRecord) {
	e.Helper()
	d := e.DomainByName(domain)
	if d.State == state.DomainPending {
		e.ConfirmStandbys(d.ID.String())
	}
	cmd := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.NumRecordsToCheck())}
	for i := range cmd.Records {
		cmd.Records[i].Status = state.StatusMissing
	}
	copy(cmd.Records, records)
	e.MustApply(cmd)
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

// GetRotation returns a bulk rotation from the API.
func (e *Env) GetRotation(id string) api.BulkRotation {
	e.Helper()
	return Decode[api.BulkRotation](e, e.MustDo(http.StatusOK, "GET", "/v1/rotations/"+id, ""))
}

// GetDomainAs returns a domain from the API, using the token of the given scope.
func (e *Env) GetDomainAs(scope, domain string) api.Domain {
	e.Helper()
	return Decode[api.Domain](e, e.DoAs(scope, "GET", "/v1/domains/"+domain, ""))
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
	return len(Decode[api.RecordList](e, e.MustDo(http.StatusOK, "GET", path+"?name="+name+"&type="+rrType, "")).Items) > 0
}
