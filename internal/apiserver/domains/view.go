package domains

import (
	"net/http"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// ViewDomain converts a domain to its API form. It omits the public keys, which are long and rarely
// needed.
func ViewDomain(st state.State, d *state.Domain) api.Domain {
	out := viewDomainWithKeys(st, d)
	omitPublicKeys(&out)
	return out
}

func omitPublicKeys(out *api.Domain) {
	for i := range out.Keys {
		out.Keys[i].PublicKey = ""
	}
}

// viewDomainWithKeys is like [ViewDomain], but includes the public keys.
func viewDomainWithKeys(st state.State, d *state.Domain) api.Domain {
	ring := d.Ring()
	out := api.Domain{
		Domain: d.Name.Host(), Tenant: d.Tenant, Mode: ModeName(d.Mode), Pool: d.Pool, ID: d.ID.String(),
		State: api.DomainState(d.State.String()), Misconfigured: d.HealthGroup() == state.GroupMisconfigured, Unresolvable: d.IsUnresolvable(),
		SigningScope: d.SigningScope().Host(), Records: []api.Record{}, Keys: viewKeys(st, d, ring),
		Labels: request.NonNilLabels(d.Labels), DMARCPolicy: d.DMARC, Serial: d.Serial, CreatedAt: request.UnixTime(d.CreatedAt), VerifiedAt: request.UnixTimeOrNil(d.VerifiedAt),
		DeletionRequestedAt: request.UnixTimeOrNil(d.DeletingSince), DeletionRequestedBy: d.DeletedBy, DeleteAt: request.UnixTimeOrNil(d.DeleteAt), DMARCResults: reports.ViewDMARCResults(st, d),
	}
	out.ReplyHostMissing = lacksReplyHost(st, d)
	if d.RegisteredDomain != "" {
		out.RegisteredDomain = d.RegisteredDomain.Host()
	}
	for _, r := range d.CustomerRecords() {
		observed := d.Observation(r)
		text := ""
		if k, ok := ring.KeyByID(observed.TXTKeyID); ok && k.Stage != keys.Revoked {
			text = k.Payload
		}
		out.Records = append(out.Records, api.Record{
			Name: r.Owner.Host(), Type: r.Type, Value: r.Value, TTL: r.TTL,
			Purpose: api.RecordPurpose(r.Purpose), Status: api.RecordStatus(observed.Status.String()), StatusSince: request.UnixTimeOrNil(observed.Since),
			TXTKey: text, SafeToDelete: d.VerifiedAt != 0 && d.IsObsoleteTXTKeyRecord(r, ring), // in an unproven domain, the record may hold the key of unrelated mail
		})
	}
	SetCustomerZone(&out, d.CustomerZoneApex())
	addRecordRemovalAdvice(&out)
	if at := d.VisibleAt(); at > st.Time() {
		out.RecordsVisibleAt = request.UnixTimeOrNil(at)
	}
	if d.State == state.DomainVerified {
		out.RecordNeededForNextKey = viewNeededRecord(st, d, ring)
	}
	out.SetupComplete = out.IsSetupComplete() && !(d.Mode == zone.ModeDelegated && d.Observed[0].Partial) // both NS records share one status
	return out
}

// lacksReplyHost reports whether replies to mail from d are undeliverable, because authd serves the
// zone and has no MX record for it. In CNAME mode, replies go to the customer's own mail hosts.
func lacksReplyHost(st state.State, d *state.Domain) bool {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	isApexMX := func(r zone.RRset) bool { return r.Owner == d.Name && r.Type == zone.TypeMX }
	return ok && d.Mode == zone.ModeDelegated && len(pool.ReplyMX()) == 0 && !slices.ContainsFunc(d.Records, isApexMX)
}

// SetCustomerZone sets the zone in which the customer must add d's records, and each record's name
// relative to that zone. It skips records that belong in another zone.
func SetCustomerZone(d *api.Domain, apex zone.Name) {
	for i := range d.Records {
		r := &d.Records[i]
		if isInOtherZone(*r) {
			continue
		}
		n, _ := zone.ParseName(r.Name) // cannot fail: ViewDomain formatted the name
		r.Zone, r.RelativeName = apex.Host(), n.RelativeHost(apex)
	}
}

// adviceAddInOtherZone is the advice code for a record that belongs in a different zone from the
// domain's other records.
const adviceAddInOtherZone = "record-at-wrong-provider"

// isInOtherZone reports whether the record's name is delegated to another provider.
func isInOtherZone(r api.Record) bool {
	return r.AdviceData != nil && r.AdviceData.MessageCode == adviceAddInOtherZone
}

// HasRecordsInOtherZone reports whether the name of any of d's records is delegated to another
// provider.
func HasRecordsInOtherZone(d *api.Domain) bool { return slices.ContainsFunc(d.Records, isInOtherZone) }

// ModeName returns the name of m in the API.
func ModeName(m zone.Mode) api.DomainMode {
	if m == zone.ModeCNAME {
		return api.ModeCNAME
	}
	return api.ModeDelegated
}

// domainResponseAfterWrite returns the current state of the domain after a write, or err if the
// write failed.
func domainResponseAfterWrite(w *request.Writer, id state.ID, err error) (*domainResponse, error) {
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

// ConcurrentDeletionError returns the error for a write that was committed, but whose domain was
// deleted before the response could be built.
func ConcurrentDeletionError(id state.ID) error {
	return request.Errorf(http.StatusGone, api.CodeGone, "domain",
		"the change was applied, but another request has since deleted domain %s, so there is no result to return. Do not retry. To see both changes, run: authd audit list", id)
}

func newDomainResponse(st state.State, d *state.Domain) *domainResponse {
	return &domainResponse{ETag: request.FormatETag(d.ETag()), Body: ViewDomain(st, d)}
}
