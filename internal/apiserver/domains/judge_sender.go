package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/keys"
)

// sender says who signs the mail, as far as authd has heard: mail servers, a mail vendor, or both.
func (h *mailJudge) sender(ctx context.Context, w *way) (string, *api.Diagnosis) {
	pool, _ := w.m.PlatformConfig().Pool(w.d.Pool)
	atVendors := slices.Collect(func(yield func(atVendor) bool) {
		for v, at := range w.m.VendorStatuses(w.d) {
			if !yield(atVendor{v, at}) {
				return
			}
		}
	})
	if len(atVendors) == 0 && (pool == nil || pool.Vendor == "") {
		return h.servers(ctx, w)
	}
	message, wrong := h.vendors(w, pool, atVendors)
	// A mail server may get the keys of all pools. That says nothing of a pool that sends through a vendor.
	if wrong == nil || pool != nil && pool.Vendor != "" || !h.rings.signedByServer(ctx, w.m, w.d) {
		return message, wrong
	}
	w.seenAt = 0
	return "Mail servers have the key of " + w.d.Name.Host() + ", so its mail needs no mail vendor.", nil
}

// atVendor is how a domain stands at one vendor.
type atVendor struct {
	*state.Vendor
	at *state.VendorStatus
}

// vendors says whether a mail vendor signs for the domain. One that does is enough: the platform may have others in reserve.
func (h *mailJudge) vendors(w *way, pool *platform.Pool, list []atVendor) (string, *api.Diagnosis) {
	now, name := h.now().Unix(), w.d.Name.Host()
	if pool != nil && pool.RequiresExactFrom && !w.from.In(w.d.Name) {
		return "", request.Diagnosisf("vendor_refuses_from", api.ResponsibleOperator,
			fmt.Sprintf("Have the customer write From: %s, or add %s itself: authd add %s --tenant %s --mode cname --pool %s", name, w.from.Host(), w.from.Host(), w.d.Tenant, pool.ID),
			"The mail vendor knows %s, and refuses mail From: %s, which is a name above it.", name, w.from.Host())
	}
	var first *api.Diagnosis
	for _, v := range list {
		w.seenAt = v.ReportedAt
		wrong := signing.DiagnoseVendor(v.Vendor, v.at.State, name, now, w.req.Caller)
		if wrong == nil && v.at.State == state.VendorReady {
			return fmt.Sprintf("The mail vendor %s signs for %s.", v.Name, name), nil
		}
		if wrong == nil {
			wrong = notReady(v, name)
		}
		// What somebody can fix comes before what passes by itself.
		if first == nil || first.Responsible == api.ResponsibleNone && wrong.Responsible != api.ResponsibleNone {
			first = wrong
		}
	}
	if first != nil {
		return "", first
	}
	for v := range w.m.Vendors() {
		if v.Account.Kind == pool.Vendor {
			w.seenAt = v.ReportedAt
			if wrong := signing.DiagnoseVendor(v, state.VendorWaiting, name, now, w.req.Caller); wrong != nil {
				first = cmp.Or(first, wrong)
				continue
			}
			return "", request.Diagnosisf("vendor_waiting", api.ResponsibleNone, "Wait. The connector makes domains known to the vendor one after the other.", "The mail vendor %s does not know %s yet.", v.Name, name)
		}
	}
	return "", cmp.Or(first, signing.NoConnectorDiagnosis(pool.Vendor))
}

// notReady is why a vendor whose account works does not sign for a domain.
func notReady(v atVendor, name string) *api.Diagnosis {
	if v.at.State == state.VendorFailed {
		return request.Diagnosisf("vendor_failed", api.ResponsibleOperator, "authd-connector check, where the vendor's connector runs, says what is wrong. docs/vendors.md says what the vendor needs.",
			"The mail vendor %s cannot send for %s: %s.", v.Name, name, cmp.Or(v.at.Reason, "it does not say why"))
	}
	return request.Diagnosisf("vendor_waiting", api.ResponsibleNone, "Wait, and send the mail when the domain is ready there. authd show "+name+" says so.",
		"%s is not ready at the mail vendor %s yet: %s.", name, v.Name, cmp.Or(v.at.Reason, "the vendor looks for the key's record"))
}

// servers says whether a mail server gets the domain's keys, and whether one signs with a key that ended. Tenants learn nothing of
// the platform's mail servers but that there are some.
func (h *mailJudge) servers(ctx context.Context, w *way) (string, *api.Diagnosis) {
	now := h.now()
	list := h.signing.SignersForDomain(ctx, h.sightings(ctx), w.m, w.d)
	valid, latest, silent, behind := 0, int64(0), int64(0), (*api.SignerStatus)(nil)
	for i := range list.Items {
		s := &list.Items[i]
		seen := s.LastRequestAt.Unix()
		switch {
		case s.OldKeys > 0:
			behind = cmp.Or(behind, s)
		case !s.TokenValid:
		case s.SyncedAt != nil && now.Unix()-seen > signing.SignerTimeoutSeconds: // it follows changes, and has missed those since
			silent = max(silent, seen)
		default:
			valid, latest = valid+1, max(latest, seen)
		}
	}
	w.seenAt = max(latest, silent)
	who := w.req.Caller
	hides := who.Tenant != ""
	switch {
	case behind != nil && !hides:
		do := "Reload the mail server's keys: authd agent check says what is wrong there."
		if !behind.TokenValid {
			do = "Give it a new token: authd token create --scope signer"
		}
		return "", request.Diagnosisf("mail_server_behind", api.ResponsibleMailAdmin, do, "The mail server %s may still sign with keys that ended on %s.", behind.Signer, behind.OldKeysSince.UTC().Format(time.RFC3339))
	case valid > 0 && hides:
		return "Mail servers can get the key.", nil
	case valid > 0:
		return fmt.Sprintf("Mail servers that can get the key: %d.", valid), nil
	case len(list.UnreachableNodes) > 0:
		return "", request.Diagnosisf("mail_servers_unknown", api.ResponsibleNone, "Try again in a minute.", "Not every node could say which mail servers get keys.")
	case silent > 0:
		return "", request.Diagnosisf("mail_servers_silent", api.ResponsibleMailAdmin, "Start the mail server, or its agent. authd signer list shows when each was last heard of.",
			"Nobody knows whether mail is signed: no mail server has asked for changes of keys since %s.", request.UnixTime(silent).Format(time.RFC3339))
	case len(list.Items) == 0 && slices.ContainsFunc(w.d.Ring().SigningKeys(), func(k keys.Key) bool { return k.Imported }):
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin,
			"Connect one whose token is not limited to a tenant or to pools (docs/signing.md), or replace the key: authd rotate "+w.d.Name.Host(),
			"No mail server that may have the key has asked for keys in the last week. The key was imported, so limited tokens cannot use it.")
	case len(list.Items) == 0:
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin, "docs/signing.md says how to connect one.", "No mail server that may have the key has asked for keys in the last week.")
	case hides:
		return "", request.Diagnosisf("token_not_valid", api.ResponsibleMailAdmin, "Ask the platform.", "The platform's mail servers get no keys now.")
	}
	return "", request.Diagnosisf("token_not_valid", api.ResponsibleMailAdmin, "Give it a new token: authd token create --scope signer",
		"The token of the mail server %s is not valid, so it gets no keys.", list.Items[0].Signer)
}

// signedByServer says whether a mail server got a key with which the domain signs. The connector of a mail vendor is none, and has the
// vendor's name.
func (h *rings) signedByServer(ctx context.Context, m state.State, d *state.Domain) bool {
	var ids []uint32
	for _, k := range d.Ring().SigningKeys() {
		ids = append(ids, k.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	for _, use := range h.uses.DomainKeyReports(ctx, d.ID, ids...) {
		if slices.ContainsFunc(use.Signers, func(s keyusage.SignerFetch) bool {
			_, vendor := m.Vendor(s.Signer.Name)
			return s.FetchedAt != 0 && !vendor
		}) {
			return true
		}
	}
	return false
}
