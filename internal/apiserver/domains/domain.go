package domains

import (
	"cmp"
	"net/http"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/dnscheck"
	"authd/keys"
	"authd/zone"
)

// View shows a domain as the machine has it. Public keys are left out: they are long, and few clients need them.
func ViewDomain(st state.State, d *state.Domain) api.Domain {
	out := ViewDomainWithKeys(st, d)
	omitPublicKeys(&out)
	return out
}

func omitPublicKeys(out *api.Domain) {
	for i := range out.Keys {
		out.Keys[i].PublicKey = ""
	}
	for i := range out.Records {
		if r := &out.Records[i]; !out.UsesTXTKeys && !r.HasTXTKey {
			r.TXTValue, r.QuotedTXTValue = "", ""
		}
	}
}

// ViewWithKeys is View with public keys: those in DNS, and those that a customer can paste.
func ViewDomainWithKeys(st state.State, d *state.Domain) api.Domain {
	ring := d.Ring()
	out := api.Domain{
		Domain: d.Name.Host(), Tenant: d.Tenant, Mode: ModeName(d.Mode), Pool: d.Pool, ID: d.ID.String(),
		State: d.State.String(), UsableForSigning: usableForSigning(st, d, ring), Misconfigured: d.Group() == state.GroupMisconfigured, Unresolvable: d.IsUnresolvable(),
		SigningScope: d.SigningScope().Host(), UsesTXTKeys: d.UsesTXTKeys(), Records: []api.Record{}, Keys: viewKeys(st, d, ring), NotRotatingReason: notRotatingReason(d, ring),
		Labels: request.NonNilLabels(d.Labels), DMARC: d.DMARC, Serial: d.Serial, CreatedAt: request.UnixTime(d.CreatedAt), VerifiedAt: request.UnixTimeOrNil(d.VerifiedAt),
		DeletionScheduledAt: request.UnixTimeOrNil(d.DeletingSince), RemovedBy: d.DeletedBy, DeleteAt: request.UnixTimeOrNil(st.ExpiryTime(d)), Vendors: viewVendors(st, d), DMARCResults: reports.ViewDMARCResults(st, d),
	}
	vendorSigns := false // a mail vendor signs, and finds its key only through the wildcard
	if pool, ok := st.PlatformConfig().Pool(d.Pool); ok {
		out.RequiresExactFrom, vendorSigns = pool.RequiresExactFrom && d.Name != d.RegisteredDomain, signing.VendorUsesOwnKeys(pool.Vendor) && !d.UsesTXTKeys()
	}
	out.NoReplyHost = lacksReplyHost(st, d)
	if d.RegisteredDomain != "" {
		out.RegisteredDomain = d.RegisteredDomain.Host()
	}
	for _, r := range d.CustomerRecords() {
		observed := d.Observation(r)
		text := d.KeyTXTValue(r, ring)
		if vendorSigns && observed.TXTKeyID == 0 {
			text = ""
		}
		out.Records = append(out.Records, api.Record{
			Name: r.Owner.Host(), Type: r.Type, Value: r.Value, TTL: r.TTL,
			Purpose: string(r.Purpose), Status: observed.Status.String(), Since: request.UnixTimeOrNil(observed.Since),
			TXTValue: text, QuotedTXTValue: dnscheck.QuoteTXT(text), HasTXTKey: observed.TXTKeyID != 0, SafeToRemove: d.VerifiedAt != 0 && d.SafeToRemove(r, ring), // a stranger may have named the key of somebody else's mail
		})
	}
	out.Records = append(out.Records, bounceRecordsWithoutCNAME(st, d)...)
	SetCustomerZone(&out, d.CustomerZone())
	addRemovalAdvice(&out)
	if at := d.VisibleAt(); at > st.Time() {
		out.VisibleAt = request.UnixTimeOrNil(at)
	}
	if d.State == state.DomainVerified {
		out.NeedsRecord = viewNeededRecord(st, d, ring)
	}
	out.SetupDone = out.IsSetupComplete() && !(d.Mode == zone.ModeDelegated && d.Observed[0].Partial) // both NS records have one status here
	return out
}

// usableForSigning says whether receivers can verify what is signed for a domain now.
func usableForSigning(st state.State, d *state.Domain, ring keys.Ring) bool {
	return st.CanSign(d) && d.IsVerifiableAt(ring, st.Time())
}

// repliesLost says whether nobody can reply to mail from a domain, because authd answers DNS queries for the name and has no mail host for it. With
// CNAMEs, replies go to the customer's own.
func lacksReplyHost(st state.State, d *state.Domain) bool {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	isApexMX := func(r zone.RRset) bool { return r.Owner == d.Name && r.Type == zone.TypeMX }
	return ok && d.Mode == zone.ModeDelegated && len(pool.ReplyMX()) == 0 && !slices.ContainsFunc(d.Records, isApexMX)
}

// SetZone notes the DNS zone in which the customer adds the records, and under which names.
func SetCustomerZone(d *api.Domain, apex zone.Name) {
	for i := range d.Records {
		r := &d.Records[i]
		if isInOtherZone(*r) {
			continue
		}
		n, _ := zone.ParseName(r.Name) // we have written it
		r.Zone, r.Host = apex.Host(), n.RelativeHost(apex)
	}
}

// addThere is the advice for a record that belongs into another zone than most.
const adviceAddInOtherZone = "record-add-there"

// belongsElsewhere says whether another company answers for the name of a record.
func isInOtherZone(r api.Record) bool {
	return r.AdviceData != nil && r.AdviceData.Code == adviceAddInOtherZone
}

// AnsweredElsewhere says whether that is so for any record of a domain.
func HasRecordsInOtherZone(d *api.Domain) bool { return slices.ContainsFunc(d.Records, isInOtherZone) }

// ModeName is the name of a mode in the API.
func ModeName(m zone.Mode) string {
	if m == zone.ModeCNAME {
		return "cname"
	}
	return "delegated"
}

// domainAfter is a domain after a write that ended so.
func responseAfterWrite(w *request.Writer, id state.ID, err error) (*domainResponse, error) {
	if err != nil {
		return nil, err
	}
	st := w.Replica.State()
	d, ok := st.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	return newDomainResponse(st, d), nil
}

// RemovedMeanwhile answers a write that was committed to a domain that was removed
// before the reply was put together.
func ConcurrentDeletionError(id state.ID) error {
	return request.Errorf(http.StatusGone, api.CodeGone, "domain",
		"this request was carried out, but another request has since removed the domain with the ID %s; there is nothing to show or repeat: authd log shows both", id)
}

func newDomainResponse(st state.State, d *state.Domain) *domainResponse {
	return &domainResponse{ETag: request.FormatETag(d.ETag()), Body: ViewDomain(st, d)}
}

// viewVendors shows how a domain stands at each mail vendor. A vendor signs on for days after the customer's records are gone,
// and platforms send for as long as it is ready.
func viewVendors(st state.State, d *state.Domain) (list []api.DomainVendor) {
	for v, status := range st.VendorStatuses(d) {
		vendor := api.DomainVendor{Name: v.Name, VendorStatus: api.VendorStatus{State: status.State.String(), Reason: status.Reason}, Since: request.UnixTime(status.Since)}
		if status.State == state.VendorReady && !usableForSigning(st, d, d.Ring()) {
			vendor.State, vendor.Reason = api.VendorFailed, "the vendor signs, and receivers refuse it: the domain's records are missing, or its tenant is suspended"
		} else if status.State == state.VendorReady && signing.IsSendingBlocked(v) {
			problem, _ := api.DescribeAccountProblem(v.Account.Problem)
			vendor.State, vendor.Reason = api.VendorFailed, "the vendor "+problem
		}
		list = append(list, vendor)
	}
	slices.SortFunc(list, func(a, b api.DomainVendor) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
