package setup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/zone"
)

type setupResponse struct{ Body api.Setup }

// Register adds all operations of this package to routes.
func (h *API) Register(routes *request.Routes) {
	h.oneClick.Register(routes)
	h.linkHandler.Register(routes)
	h.registerAppearance(routes)
	h.registerSnippets(routes)
	op := func(id, method, path, summary, doc string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{request.TagSetup}, Summary: summary, Description: doc}
	}
	request.Register(routes, op("get-setup", http.MethodGet, "/v1/setup", "Get the contents of a setup page",
		"Authenticate with the secret of a setup link. While this operation is being polled, authd checks the customer's DNS every minute."), request.AccessSetupLink,
		func(ctx context.Context, in *AcceptLanguage) (*setupResponse, error) {
			return in.translate(h.catalog)(h.showSetup(ctx))
		})
	request.Register(routes, op("check-setup", http.MethodPost, "/v1/setup/check", "Check the customer's DNS now",
		"If the last check was only a few seconds ago, its result is returned instead."), request.AccessSetupLink,
		func(ctx context.Context, in *AcceptLanguage) (*setupResponse, error) {
			return in.translate(h.catalog)(h.checkDNSNow(ctx))
		})
	request.Register(routes, op("request-setup-link", http.MethodPost, requestNewLinkPath, "Request a replacement for an expired setup link",
		"Authenticate with the secret of the expired link. The platform receives a `domain.setup_link_requested` event, at most once per day for each domain."), request.AccessSetupLink,
		func(ctx context.Context, _ *struct{}) (*struct{}, error) { return nil, h.requestNewLink(ctx) })
	request.Register(routes, op("update-setup-mode", http.MethodPut, "/v1/setup/mode", "Choose between delegation and CNAME mode",
		"Allowed until the domain is first verified. The mode determines the required records, so the customer should choose it before adding any."), request.AccessSetupLink,
		func(ctx context.Context, in *struct {
			AcceptLanguage
			Body api.SetSetupModeRequest
		}) (*setupResponse, error) {
			return in.translate(h.catalog)(h.changeMode(ctx, in.Body.Mode))
		})
}

// AcceptLanguage holds the Accept-Language header of a customer's browser.
type AcceptLanguage struct {
	Language string `header:"Accept-Language" example:"de" doc:"Preferred language for advice and notes."`
}

// translate returns a function that translates the advice and notes in a response into the
// preferred language.
func (in *AcceptLanguage) translate(catalog *i18n.Catalog) func(*setupResponse, error) (*setupResponse, error) {
	return func(out *setupResponse, err error) (*setupResponse, error) {
		l := catalog.Negotiate("", in.Language)
		if err != nil || l == i18n.English() {
			return out, err
		}
		d := &out.Body.Domain
		for i := range d.Records {
			if r := &d.Records[i]; r.AdviceData != nil {
				m := i18n.Message{Code: r.AdviceData.MessageCode, Values: r.AdviceData.MessageArgs, Text: r.Advice}
				r.Advice = l.Format(m)
				_, r.Remedy = l.FormatProblemAndRemedy(m)
			}
		}
		d.DNSWarnings = translateNotes(l, d.DNSWarnings, d.DNSWarningsData)
		if p := out.Body.Preflight; p != nil {
			translated := *p // the cached value is shared
			translated.Notes = translateNotes(l, p.Notes, p.NotesData)
			out.Body.Preflight = &translated
		}
		return out, nil
	}
}

func translateNotes(l *i18n.Language, notes []string, data []api.AdviceData) []string {
	out := make([]string, len(notes))
	for i, text := range notes {
		out[i] = l.Format(i18n.Message{Code: data[i].MessageCode, Values: data[i].MessageArgs, Text: text})
	}
	return out
}

// showSetup returns the setup page's data for the domain of the caller's link.
func (h *API) showSetup(ctx context.Context) (*setupResponse, error) {
	st := h.Replica.State()
	link := request.FromContext(ctx).Caller.SetupLink
	d, ok := st.Domain(link.Domain)
	if !ok {
		return nil, domains.ConcurrentDeletionError(link.Domain)
	}
	out := api.Setup{
		Appearance: tenantAppearance(st, d.Tenant), Domain: domains.ViewDomain(st, d), AvailableModes: []api.DomainMode{}, UsedByOtherTenant: isSharedWithOtherTenant(st, d), LinkExpiresAt: request.UnixTime(link.ExpiresAt),
	}
	for _, mode := range st.AvailableModes(d) {
		out.AvailableModes = append(out.AvailableModes, domains.ModeName(mode))
	}
	if t, ok := st.Accounts().Tenant(d.Tenant); ok {
		out.TenantName = tenantDisplayName(st, t.ID)
		out.FrameAncestors = strings.Fields(t.FrameAncestors)
	}
	if site := request.ParseWebURL(st.Accounts().PlatformAppearance().ReturnURL); site != nil {
		// The platform's own site may embed the page for any tenant.
		if origin := site.Scheme + "://" + site.Host; !slices.Contains(out.FrameAncestors, origin) {
			out.FrameAncestors = append(out.FrameAncestors, origin)
		}
	}
	if policy := st.OfferedDMARCTarget(d); policy != "" {
		out.DMARCCNAMETarget = policy.Host()
	}
	h.fillLastCheck(ctx, d, &out.Domain)
	out.Domain.SetupComplete = out.Domain.IsSetupComplete()
	entry := h.addPreflight(ctx, d, &out)
	if out.Preflight != nil && !domains.HasRecordsInOtherZone(&out.Domain) {
		out.OneClickURL = h.oneClick.oneClickURLForPage(ctx, d, entry.result.Zone, entry.oneClickSupport)
	}
	from, _ := zone.ParseHost(out.FromDomain) // cannot fail: addPreflight formatted the name
	decision := st.DecideSending(state.SendQuery{Tenant: d.Tenant, From: from}, request.ClusterTime(st, h.now()))
	out.CanSend = d.VerifiedAt != 0 && decision.Action == state.ActionSend
	// Hide the fields that are internal to the platform.
	out.Domain.Labels = map[string]string{}
	out.Domain.Pool = ""
	out.Domain.Keys = []api.Key{}
	out.Domain.ReplyHostMissing = false
	return &setupResponse{out}, nil
}

// fillLastCheck adds the result of the leader's last DNS check to out. It also asks the leader to
// check d every minute.
func (h *API) fillLastCheck(ctx context.Context, d *state.Domain, out *api.Domain) {
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	if h.pageTracker.allowAction(rateLimitOpenPage, d.ID, time.Minute, h.now()) {
		h.dnsChecker.CheckSoon(ctx, d.ID)
	}
	lastCheck := h.dnsChecker.FillLastCheck(ctx, d, out)
	applyLastCheckToRecords(lastCheck, out.Records)
}

// applyLastCheckToRecords sets each record's status to its result in the last DNS check. The stored
// status reflects a failure only after a second check, but a customer who is editing DNS wants to
// see the current result.
func applyLastCheckToRecords(lastCheck leader.DNSCheckStatus, records []api.Record) {
	for i := range records {
		r, status := &records[i], state.StatusUnknown
		if i < len(lastCheck.Records) {
			status = lastCheck.Records[i].Status
		}
		switch {
		case lastCheck.CheckedAt == 0, r.StatusSince != nil && r.StatusSince.Unix() > lastCheck.CheckedAt:
			// The stored status is newer.
		case status == state.StatusUnknown && r.Status == api.RecordFound:
			// An inconclusive check does not override "found".
		case api.RecordStatus(status.String()) != r.Status:
			r.Status, r.StatusSince = api.RecordStatus(status.String()), nil
		}
	}
}

// leaderQueryTimeout is how long a page waits for the leader's check results.
const leaderQueryTimeout = 300 * time.Millisecond

// addPreflight adds the result of the preflight check to out: the zone in which the customer adds
// records, and what the records would break. If the customer's DNS is slow, it uses the most likely
// zone.
func (h *API) addPreflight(ctx context.Context, d *state.Domain, out *api.Setup) preflightEntry {
	apex := d.CustomerZoneApex()
	entry := h.pageTracker.awaitPreflight(ctx, d)
	if preflight := entry.result; preflight != nil {
		if n, err := zone.ParseHost(preflight.Zone); err == nil && d.ZoneApexLabelCount == 0 {
			apex = n // no DNS check has recorded the zone yet
		}
		out.DNSProvider = preflight.DNSProvider
		out.NeedsTrailingDot = preflight.NeedsTrailingDot
		out.ProviderHints = preflight.ProviderHints
		if !out.Domain.SetupComplete {
			// Records are missing, either still or again.
			out.Preflight = preflight
		}
	}
	domains.SetCustomerZone(&out.Domain, apex)
	out.Zone = apex.Host()
	out.FromDomain = d.ExpectedSigningScope(apex).Host()
	return entry
}

// isSharedWithOtherTenant reports whether another tenant sends from the same addresses as d.
// Tenants can open the setup page too, so it reports true only after the customer's DNS has
// authorized d. A mere claim reveals nothing about other tenants.
func isSharedWithOtherTenant(st state.State, d *state.Domain) bool {
	return d.VerifiedAt != 0 && st.SigningScopeOverlapsOtherTenant(d)
}

// checkDNSNow checks the customer's DNS and returns the setup page's data. It succeeds even if no
// name server answered, because the page reports that.
func (h *API) checkDNSNow(ctx context.Context) (*setupResponse, error) {
	id := request.FromContext(ctx).Caller.SetupLink.Domain
	if !h.pageTracker.allowAction(rateLimitCheckDNS, id, minDNSCheckInterval, h.now()) {
		return h.showSetup(ctx)
	}
	input := domains.VerifyInput{DomainPath: request.DomainPath{Domain: id.String()}}
	verified, err := h.dnsChecker.Verify(ctx, &input)
	if p, ok := errors.AsType[*request.Error](err); ok && p.Code != api.CodeUpstreamDNSFailure && p.Status != http.StatusTooManyRequests {
		return nil, err
	} else if err != nil && !ok {
		return nil, err
	}
	st := h.Replica.State()
	if d, ok := st.Domain(id); ok {
		h.pageTracker.recheckConflicts(ctx, st, d)
	}
	out, err := h.showSetup(ctx)
	if err == nil && verified != nil {
		checked := verified.Body.Domain
		out.Body.Zone = verified.Body.Zone
		out.Body.Domain.Records = checked.Records
		out.Body.Domain.DNSWarnings = checked.DNSWarnings
		out.Body.Domain.DNSWarningsData = checked.DNSWarningsData
		at := h.now()
		if out.Body.Domain.DNSCheck == nil {
			out.Body.Domain.DNSCheck = &api.DNSCheck{}
		}
		out.Body.Domain.DNSCheck.LastCheckAt = &at
		out.Body.Domain.DNSCheck.UnreachableNameservers = verified.Body.UnreachableNameservers
		out.Body.Domain.SetupComplete = out.Body.Domain.IsSetupComplete()
		if out.Body.Domain.SetupComplete {
			out.Body.Preflight, out.Body.OneClickURL = nil, ""
		}
	}
	return out, err
}

// These are the minimum intervals between requests for one domain on one node.
const (
	minDNSCheckInterval   = 5 * time.Second
	minModeChangeInterval = 5 * time.Second
)

func (h *API) changeMode(ctx context.Context, mode api.DomainMode) (*setupResponse, error) {
	d, ok := request.FromContext(ctx).State.Domain(request.FromContext(ctx).Caller.SetupLink.Domain)
	if !ok {
		return nil, domains.ConcurrentDeletionError(request.FromContext(ctx).Caller.SetupLink.Domain)
	}
	if mode != domains.ModeName(d.Mode) {
		if !h.pageTracker.allowAction(rateLimitChangeMode, d.ID, minModeChangeInterval, h.now()) {
			return nil, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "mode", "the setup mode was just changed: try again in %s", minModeChangeInterval).WithHeader("Retry-After", "5")
		}
		if wait := h.chargeCustomerChange(request.FromContext(ctx).State, d.Tenant); wait > 0 {
			return nil, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "mode", "too many setup changes by this tenant's customers: try again in %s", wait).
				WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
		}
		if err := h.domains.ChangeMode(ctx, request.WaitParam{}, "selected on the setup page", d, mode); err != nil {
			return nil, err
		}
	}
	return h.showSetup(ctx)
}

// requestNewLink notifies the platform that a customer needs a new setup link.
func (h *API) requestNewLink(ctx context.Context) error {
	d, ok := request.FromContext(ctx).State.Domain(request.FromContext(ctx).Caller.SetupLink.Domain)
	if !ok {
		return domains.ConcurrentDeletionError(request.FromContext(ctx).Caller.SetupLink.Domain)
	}
	if d.RequestedSetupLinkRecently(h.now().Unix()) {
		return nil
	}
	if wait := h.chargeCustomerChange(request.FromContext(ctx).State, d.Tenant); wait > 0 {
		return request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many requests by this tenant's customers: try again in %s", wait).
			WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
	}
	_, err := h.Write(ctx, request.WaitParam{}, "requested on the setup page", state.RequestSetupLink{Domain: d.ID})
	return err
}

const customerLimitKeyPrefix = "customers of "

// chargeCustomerChange charges one change to the limit that all customers of a tenant share. If the
// limit is exhausted, it returns how long to wait. Each change is stored and may need new keys, and
// a tenant can create a link for each of its domains, so a per-domain limit is not enough.
func (h *API) chargeCustomerChange(st state.State, tenant string) (wait time.Duration) {
	account, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return 0
	}
	return h.limiter.SpendTenant(customerLimitKeyPrefix, 1, account, h.now())
}
