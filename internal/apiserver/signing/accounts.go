package signing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// This file has the platform's accounts at mail vendors. All customers' mail may depend on one.

// MayNotSend says whether a vendor takes no mail from the account, whatever the domain.
func IsSendingBlocked(v *state.Vendor) bool {
	return v.Account.Problem == api.AccountSuspended || v.Account.Problem == api.AccountSandbox
}

// vendorSilence is for how many seconds nobody hears of a connector that works: it reports each minute, and nodes write that down
// every two minutes.
const connectorTimeoutSeconds = 300

// vendorSilent says whether a vendor's connector stopped reporting, so that nobody knows how its domains stand now.
func isConnectorUnresponsive(v *state.Vendor, now int64) bool {
	return now >= v.ReportedAt+connectorTimeoutSeconds
}

func listVendors(st state.State, now int64) []api.Vendor {
	list := []api.Vendor{}
	for v := range st.Vendors() {
		counts := countDomainsByMailState(v, now)
		item := api.Vendor{
			Name: v.Name, ReportedAt: request.UnixTime(v.ReportedAt),
			Ready: counts[api.MailReady], Waiting: counts[api.MailWaiting], Failed: counts[api.MailFailed], Unknown: counts[api.MailUnknown],
			ConnectorUnresponsive: isConnectorUnresponsive(v, now), Account: api.VendorAccount(v.Account), Since: request.UnixTimeOrNil(v.AccountSince),
		}
		if v.Queue.Domains > 0 {
			item.Queue = &api.VendorQueue{Domains: int(v.Queue.Domains), DoneAt: request.UnixTime(v.Queue.DoneAt)}
		}
		list = append(list, item)
	}
	slices.SortFunc(list, func(a, b api.Vendor) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// VendorTrouble is what concerns all domains of an account, and one that stands there in a way. nil: nothing. A vendor signs on for domains
// that are ready if it only refuses to talk to the connector.
func DiagnoseVendor(v *state.Vendor, vendorState state.VendorState, domain string, now int64, caller request.Identity) *api.Diagnosis {
	diag := diagnoseAccount(v, now, caller)
	switch {
	case diag == nil || diag.Code != "connector_silent" && vendorState == state.VendorReady && !IsSendingBlocked(v):
		return nil
	case diag.Code == "connector_silent" && vendorState == state.VendorReady:
		diag.Message = fmt.Sprintf("The mail vendor %s signed for %s when its connector last reported, at %s. Nobody knows whether it still does.", v.Name, domain, request.UnixTime(v.ReportedAt).Format(time.RFC3339))
	case diag.Code == "connector_silent":
		diag.Message += " So nobody knows whether the vendor signs for " + domain + "."
	}
	return diag
}

// accountTrouble is what is wrong with a whole account at a mail vendor: its connector is silent, or it has a problem. nil: nothing.
func diagnoseAccount(v *state.Vendor, now int64, caller request.Identity) *api.Diagnosis {
	if isConnectorUnresponsive(v, now) {
		return request.Diagnosisf("connector_silent", api.ResponsibleOperator, "Start the connector again: systemctl status authd-dns-connector, where it runs, says what is wrong. "+api.VendorExitAdvice(v.Name),
			"The connector of the mail vendor %s has been silent since %s.", v.Name, request.UnixTime(v.ReportedAt).Format(time.RFC3339))
	}
	problem := v.Account.Problem
	if problem == "" {
		return nil
	}
	description, remedy := api.DescribeAccountProblem(problem)
	if problem == api.ConnectorStopped {
		remedy += " " + api.VendorExitAdvice(v.Name)
	}
	detail := ""
	if v.Account.Message != "" {
		detail = caller.RedactDetail(": " + v.Account.Message) // it may name the platform's account
	}
	return request.Diagnosisf("vendor_account", api.ResponsibleOperator, remedy, "The mail vendor %s %s%s.", v.Name, description, detail)
}

// NoConnector is why nobody gives a mail vendor its keys.
func NoConnectorDiagnosis(kind string) *api.Diagnosis {
	return request.Diagnosisf("no_connector", api.ResponsibleOperator, "Start the connector: docs/vendors.md, Start the connector.",
		"Customers send through the mail vendor %s, and no connector has reported from there. So nobody gives the vendor their keys.", kind)
}

// countAtVendor counts the domains of an account by what mail says of each, as far as that depends on the vendor.
func countDomainsByMailState(v *state.Vendor, now int64) map[string]int {
	counts := map[string]int{api.MailReady: 0, api.MailWaiting: 0, api.MailFailed: 0, api.MailUnknown: 0}
	for s := state.VendorReady; s <= state.VendorFailed; s++ {
		mailState := s.String()
		if diag := DiagnoseVendor(v, s, "", now, request.Identity{}); diag != nil {
			mailState = api.MailFailed
			if diag.Code == "connector_silent" {
				mailState = api.MailUnknown
			}
		}
		counts[mailState] += v.DomainCounts[s]
	}
	return counts
}

// unattended are the kinds of mail vendors that customers send through, and from which no connector has reported. A pool without
// domains waits for nobody.
func vendorsWithoutConnector(st state.State) (kinds []string) {
	hasConnector := map[string]bool{"": true}
	for v := range st.Vendors() {
		hasConnector[v.Account.Kind] = true
	}
	for p := range st.PlatformConfig().Pools() {
		if !hasConnector[p.Vendor] && p.DomainCount() > 0 {
			kinds, hasConnector[p.Vendor] = append(kinds, p.Vendor), true
		}
	}
	return kinds
}

// WrongAccounts is what is wrong with whole accounts at mail vendors.
func VendorAccountIssues(st state.State, now int64) (list []api.Issue) {
	for _, kind := range vendorsWithoutConnector(st) {
		list = append(list, api.Issue{Diagnosis: *NoConnectorDiagnosis(kind), Subject: kind, Urgency: api.UrgencySoon})
	}
	for v := range st.Vendors() {
		if diag := diagnoseAccount(v, now, request.Identity{}); diag != nil {
			issue := api.Issue{Diagnosis: *diag, Subject: v.Name, Urgency: api.UrgencySoon}
			if v.Account.Problem == api.AccountSuspended && v.DomainCounts[state.VendorReady] > 0 {
				issue.Urgency = api.UrgencyNow // otherwise, the vendor goes on signing
			}
			list = append(list, issue)
		}
	}
	return list
}
