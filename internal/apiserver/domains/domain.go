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
func ViewDomain(m state.State, d *state.Domain) api.Domain {
	out := ViewDomainWithKeys(m, d)
	withoutKeys(&out)
	return out
}

func withoutKeys(out *api.Domain) {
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
func ViewDomainWithKeys(m state.State, d *state.Domain) api.Domain {
	ring := d.Ring()
	out := api.Domain{
		Domain: d.Name.Host(), Tenant: d.Tenant, Mode: ModeName(d.Mode), Pool: d.Pool, ID: d.ID.String(),
		State: d.State.String(), UsableForSigning: usableForSigning(m, d, ring), Misconfigured: d.Group() == state.GroupMisconfigured, Unresolvable: d.IsUnresolvable(),
		SigningScope: d.SigningScope().Host(), UsesTXTKeys: d.UsesTXTKeys(), Records: []api.Record{}, Keys: viewKeys(m, d, ring), NotRotatingReason: notRotating(d, ring),
		Labels: request.NonNilLabels(d.Labels), DMARC: d.DMARC, Serial: d.Serial, CreatedAt: request.UnixTime(d.CreatedAt), VerifiedAt: request.UnixTimeOrNil(d.VerifiedAt),
		DeletionScheduledAt: request.UnixTimeOrNil(d.DeletingSince), RemovedBy: d.DeletedBy, DeleteAt: request.UnixTimeOrNil(m.ExpiryTime(d)), Vendors: viewVendors(m, d), DMARCResults: reports.ViewDMARCResults(m, d),
	}
	byVendor := false // a mail vendor signs, and finds its key only through the wildcard
	if pool, ok := m.PlatformConfig().Pool(d.Pool); ok {
		out.RequiresExactFrom, byVendor = pool.RequiresExactFrom && d.Name != d.RegisteredDomain, signing.VendorUsesOwnKeys(pool.Vendor) && !d.UsesTXTKeys()
	}
	out.NoReplyHost = repliesLost(m, d)
	if d.RegisteredDomain != "" {
		out.RegisteredDomain = d.RegisteredDomain.Host()
	}
	for _, r := range d.CustomerRecords() {
		seen := d.Observation(r)
		text := d.KeyTXTValue(r, ring)
		if byVendor && seen.TXTKeyID == 0 {
			text = ""
		}
		out.Records = append(out.Records, api.Record{
			Name: r.Owner.Host(), Type: r.Type, Value: r.Value, TTL: r.TTL,
			Purpose: string(r.Purpose), Status: seen.Status.String(), Since: request.UnixTimeOrNil(seen.Since),
			TXTValue: text, QuotedTXTValue: dnscheck.QuoteTXT(text), HasTXTKey: seen.TXTKeyID != 0, SafeToRemove: d.VerifiedAt != 0 && d.SafeToRemove(r, ring), // a stranger may have named the key of somebody else's mail
		})
	}
	out.Records = append(out.Records, unaliasedBounce(m, d)...)
	SetCustomerZone(&out, d.CustomerZone())
	adviseRemoval(&out)
	if at := d.VisibleAt(); at > m.Time() {
		out.VisibleAt = request.UnixTimeOrNil(at)
	}
	if d.State == state.DomainVerified {
		out.NeedsRecord = viewNeedsRecord(m, d, ring)
	}
	out.SetupDone = out.IsSetupComplete() && !(d.Mode == zone.ModeDelegated && d.Observed[0].Partial) // both NS records have one status here
	return out
}

// usableForSigning says whether receivers can verify what is signed for a domain now.
func usableForSigning(m state.State, d *state.Domain, ring keys.Ring) bool {
	return m.CanSign(d) && d.IsVerifiableAt(ring, m.Time())
}

// repliesLost says whether nobody can reply to mail from a domain, because authd answers DNS queries for the name and has no mail host for it. With
// CNAMEs, replies go to the customer's own.
func repliesLost(m state.State, d *state.Domain) bool {
	pool, ok := m.PlatformConfig().Pool(d.Pool)
	own := func(r zone.RRset) bool { return r.Owner == d.Name && r.Type == zone.TypeMX }
	return ok && d.Mode == zone.ModeDelegated && len(pool.ReplyMX()) == 0 && !slices.ContainsFunc(d.Records, own)
}

// SetZone notes the DNS zone in which the customer adds the records, and under which names.
func SetCustomerZone(d *api.Domain, in zone.Name) {
	for i := range d.Records {
		r := &d.Records[i]
		if belongsElsewhere(*r) {
			continue
		}
		n, _ := zone.ParseName(r.Name) // we have written it
		r.Zone, r.Host = in.Host(), n.RelativeHost(in)
	}
}

// addThere is the advice for a record that belongs into another zone than most.
const addThere = "record-add-there"

// belongsElsewhere says whether another company answers for the name of a record.
func belongsElsewhere(r api.Record) bool { return r.AdviceData != nil && r.AdviceData.Code == addThere }

// AnsweredElsewhere says whether that is so for any record of a domain.
func HasRecordsInOtherZone(d *api.Domain) bool {
	return slices.ContainsFunc(d.Records, belongsElsewhere)
}

// ModeName is the name of a mode in the API.
func ModeName(m zone.Mode) string {
	if m == zone.ModeCNAME {
		return "cname"
	}
	return "delegated"
}

// domainAfter is a domain after a write that ended so.
func domainAfter(wr *request.Writer, id state.ID, err error) (*domainReply, error) {
	if err != nil {
		return nil, err
	}
	m := wr.Replica.State()
	d, ok := m.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	return replyWith(m, d), nil
}

// RemovedMeanwhile answers a write that was committed to a domain that was removed
// before the reply was put together.
func ConcurrentDeletionError(id state.ID) error {
	return request.Errorf(http.StatusGone, api.CodeGone, "domain",
		"this request was carried out, but another request has since removed the domain with the ID %s; there is nothing to show or repeat: authd log shows both", id)
}

func replyWith(m state.State, d *state.Domain) *domainReply {
	return &domainReply{ETag: request.FormatETag(d.ETag()), Body: ViewDomain(m, d)}
}

// viewVendors shows how a domain stands at each mail vendor. A vendor signs on for days after the customer's records are gone,
// and platforms send for as long as it is ready.
func viewVendors(m state.State, d *state.Domain) (list []api.DomainVendor) {
	for v, at := range m.VendorStatuses(d) {
		one := api.DomainVendor{Name: v.Name, VendorStatus: api.VendorStatus{State: at.State.String(), Reason: at.Reason}, Since: request.UnixTime(at.Since)}
		if at.State == state.VendorReady && !usableForSigning(m, d, d.Ring()) {
			one.State, one.Reason = api.VendorFailed, "the vendor signs, and receivers refuse it: the domain's records are missing, or its tenant is suspended"
		} else if at.State == state.VendorReady && signing.IsSendingBlocked(v) {
			about, _ := api.DescribeAccountProblem(v.Account.Problem)
			one.State, one.Reason = api.VendorFailed, "the vendor "+about
		}
		list = append(list, one)
	}
	slices.SortFunc(list, func(a, b api.DomainVendor) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
