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

// checkSigners checks that a mail server or a mail vendor signs the domain's mail, as far as they
// have reported to authd.
func (e *mailEvaluator) checkSigners(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	pool, _ := t.st.PlatformConfig().Pool(t.signingDomain.Pool)
	statuses := slices.Collect(func(yield func(vendorDomainStatus) bool) {
		for v, status := range t.st.VendorStatuses(t.signingDomain) {
			if !yield(vendorDomainStatus{v, status}) {
				return
			}
		}
	})
	if len(statuses) == 0 && (pool == nil || pool.Vendor == "") {
		return e.checkMailServers(ctx, t)
	}
	message, problem := e.checkVendors(t, pool, statuses)
	// A mail server may fetch the keys of all pools, so a fetch proves nothing about a pool that
	// sends through a vendor.
	if problem == nil || pool != nil && pool.Vendor != "" || !e.keyHandler.isFetchedByMailServer(ctx, t.st, t.signingDomain) {
		return message, problem
	}
	t.stepDataReportedAt = 0
	return "Mail servers have fetched the key of " + t.signingDomain.Name.Host() + ", so it does not need a mail vendor.", nil
}

// A vendorDomainStatus pairs a vendor with one domain's status at that vendor.
type vendorDomainStatus struct {
	*state.Vendor
	status *state.VendorDomainStatus
}

// checkVendors checks that a mail vendor signs for the domain. One is enough, because the platform
// may keep others in reserve.
func (e *mailEvaluator) checkVendors(t *mailTrace, pool *platform.Pool, list []vendorDomainStatus) (string, *api.Diagnosis) {
	now, name := e.now().Unix(), t.signingDomain.Name.Host()
	if pool != nil && pool.VendorRequiresExactFrom && !t.fromDomain.In(t.signingDomain.Name) {
		return "", request.Diagnosisf("vendor_refuses_from", api.ResponsibleOperator,
			fmt.Sprintf("Have the customer send from %s, or add %s as a separate domain: authd add %s --tenant %s --mode cname --pool %s", name, t.fromDomain.Host(), t.fromDomain.Host(), t.signingDomain.Tenant, pool.ID),
			"%s is registered with the mail vendor, which rejects mail from its parent domain %s.", name, t.fromDomain.Host())
	}
	var first *api.Diagnosis
	for _, v := range list {
		problem := signing.DiagnoseVendor(v.Vendor, v.status.State, name, now, t.req.Caller)
		if problem == nil && v.status.State == state.VendorReady {
			t.stepDataReportedAt = v.ReportedAt
			return fmt.Sprintf("Mail vendor %s signs for %s.", v.Name, name), nil
		}
		if problem == nil {
			problem = diagnoseVendorNotReady(v, name)
		}
		// Prefer a problem that needs action to one that resolves by itself.
		if first == nil || first.Responsible == api.ResponsibleNone && problem.Responsible != api.ResponsibleNone {
			first = problem
			t.stepDataReportedAt = v.ReportedAt
		}
	}
	if first != nil {
		return "", first
	}
	for v := range t.st.Vendors() {
		if v.Account.Kind == pool.Vendor {
			if problem := signing.DiagnoseVendor(v, state.VendorWaiting, name, now, t.req.Caller); problem != nil {
				if first == nil {
					first = problem
					t.stepDataReportedAt = v.ReportedAt
				}
				continue
			}
			t.stepDataReportedAt = v.ReportedAt
			return "", request.Diagnosisf("vendor_pending", api.ResponsibleNone, "Wait. The connector registers domains with the vendor one at a time.", "Mail vendor %s has not registered %s yet.", v.Name, name)
		}
	}
	return "", cmp.Or(first, signing.NoConnectorDiagnosis(pool.Vendor))
}

// diagnoseVendorNotReady explains why a vendor with a working account does not sign for the named
// domain.
func diagnoseVendorNotReady(v vendorDomainStatus, name string) *api.Diagnosis {
	if v.status.State == state.VendorFailed {
		return request.Diagnosisf("vendor_failed", api.ResponsibleOperator, "On the connector's host, run: authd-connector check. See docs/vendors.md for the vendor's requirements.",
			"Mail vendor %s cannot send mail for %s: %s.", v.Name, name, cmp.Or(v.status.Reason, "no reason was reported"))
	}
	return request.Diagnosisf("vendor_pending", api.ResponsibleNone, "Wait until the domain is ready at the vendor before you send mail. To see its state, run: authd show "+name,
		"%s is not ready at mail vendor %s yet: %s.", name, v.Name, cmp.Or(v.status.Reason, "the vendor is verifying the key's record"))
}

// checkMailServers checks that a mail server can fetch the domain's keys, and that none still signs
// with a revoked key. It gives tenants no details about the platform's mail servers.
func (e *mailEvaluator) checkMailServers(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	now := e.now()
	list := e.signing.SignersForDomain(ctx, e.signerActivity(ctx), t.st, t.signingDomain)
	numValid := 0
	lastActive := int64(0)
	lastSilent := int64(0)
	var behind *api.SignerStatus
	for i := range list.Items {
		s := &list.Items[i]
		lastRequest := s.LastRequestAt.Unix()
		switch {
		case s.InvalidKeyCount > 0:
			behind = cmp.Or(behind, s)
		case !s.TokenValid:
		case s.SyncedAt != nil && now.Unix()-lastRequest > signing.SignerTimeoutSeconds:
			// The signer follows the change feed, but has stopped polling it.
			lastSilent = max(lastSilent, lastRequest)
		default:
			numValid++
			lastActive = max(lastActive, lastRequest)
		}
	}
	t.stepDataReportedAt = max(lastActive, lastSilent)
	caller := t.req.Caller
	isTenant := caller.Tenant != ""
	switch {
	case behind != nil && !isTenant:
		remedy := "Reload the mail server's keys. For details, run on that server: authd agent check"
		if !behind.TokenValid {
			remedy = "Give the mail server a new token: authd token add --scope signer"
		}
		return "", request.Diagnosisf("mail_server_uses_revoked_keys", api.ResponsibleMailAdmin, remedy, "Mail server %s may still sign with keys that have been invalid since %s.", behind.Signer, behind.InvalidKeysSince.UTC().Format(time.RFC3339))
	case numValid > 0 && isTenant:
		return "Mail servers can fetch the key.", nil
	case numValid > 0:
		return fmt.Sprintf("Mail servers that can fetch the key: %d.", numValid), nil
	case len(list.UnreachableNodes) > 0:
		return "", request.Diagnosisf("mail_server_status_unknown", api.ResponsibleNone, "Try again in a minute.", "Some nodes are unreachable, so it is unknown which mail servers fetch keys.")
	case lastSilent > 0:
		return "", request.Diagnosisf("mail_server_inactive", api.ResponsibleMailAdmin, "Start the mail server or its agent. To see when each was last active, run: authd signer list",
			"It is unknown whether mail is being signed: no mail server has polled for key changes since %s.", request.UnixTime(lastSilent).Format(time.RFC3339))
	case len(list.Items) == 0 && slices.ContainsFunc(t.signingDomain.Ring().SigningKeys(), func(k keys.Key) bool { return k.Imported }):
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin,
			"Connect a mail server whose token is not limited to a tenant or to pools (see docs/signing.md), or replace the key: authd rotate "+t.signingDomain.Name.Host(),
			"No mail server with access to the key has fetched keys in the last week. The key was imported, so tokens limited to a tenant or to pools cannot use it.")
	case len(list.Items) == 0:
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin, "Connect a mail server. See docs/signing.md.", "No mail server with access to the key has fetched keys in the last week.")
	case isTenant && slices.ContainsFunc(list.Items, func(s api.SignerStatus) bool { return s.InvalidKeyCount > 0 && s.TokenValid }):
		return "", request.Diagnosisf("mail_server_uses_revoked_keys", api.ResponsibleMailAdmin, "Contact the platform's operator.", "The platform's mail servers may still sign with keys that are no longer valid.")
	case isTenant:
		return "", request.Diagnosisf("signer_token_invalid", api.ResponsibleMailAdmin, "Contact the platform's operator.", "The platform's mail servers currently cannot fetch keys.")
	}
	return "", request.Diagnosisf("signer_token_invalid", api.ResponsibleMailAdmin, "Give the mail server a new token: authd token add --scope signer",
		"The token of mail server %s is not valid, so it cannot fetch keys.", list.Items[0].Signer)
}

// isFetchedByMailServer reports whether a mail server has fetched one of d's signing keys. Vendor
// connectors, which use their vendor's name as signer name, do not count.
func (h *keyHandler) isFetchedByMailServer(ctx context.Context, st state.State, d *state.Domain) bool {
	var ids []uint32
	for _, k := range d.Ring().SigningKeys() {
		ids = append(ids, k.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	for _, report := range h.usage.DomainKeyReports(ctx, d.ID, ids...) {
		if slices.ContainsFunc(report.Signers, func(s keyusage.SignerFetch) bool {
			_, isVendor := st.Vendor(s.Signer.Name)
			return s.FetchedAt != 0 && !isVendor
		}) {
			return true
		}
	}
	return false
}
