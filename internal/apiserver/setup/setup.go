package setup

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck/dnsprovider"
	"authd/internal/i18n"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

type setupResponse struct{ Body api.Setup }

// Register adds all operations of this package to routes.
func (a *API) Register(routes *request.Routes) {
	a.registerLinks(routes)
	routes.Register(request.Op("get-domain-details", "GET /v1/domains/{domain}/details",
		"Get a domain's keys, reports and instructions",
	), a.showDetails)
	routes.Register(request.Op("get-setup", "GET /v1/setup", "Get the contents of a setup page",
		"Authenticate with the secret of a setup link. While this operation is being polled, authd checks the",
		"customer's DNS every minute.",
	), a.showSetup)
	routes.Register(request.Op("check-setup", "POST /v1/setup/check", "Check the customer's DNS now",
		"Checks are five seconds apart, so the request may wait for its turn. If another request waits already,",
		"the last result is returned at once.",
	), a.checkDNSNow)
	routes.Register(request.Op("update-setup-mode", "PUT /v1/setup/mode",
		"Choose between delegation and CNAME mode",
		"Allowed until the domain is first verified. The mode determines the required records, so the customer",
		"should choose it before adding any.",
	), a.changeMode)
}

func (a *API) showDetails(ctx context.Context, in *struct {
	request.DomainPath
	IncludeAge bool `query:"include_age" doc:"Ask the leader for dns_known_as_of."`
}) (*struct{ Body api.DomainDetails }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	out := domains.ViewDetails(req.State, d, req.Language())
	out.Setup = viewSetup(req.State, d, req.Language())
	out.DomainConnectTemplate = a.oneClick.template(req.State, d)
	if r, ok := req.State.KeyStatus().EmergencyOf(d, request.ClusterTime(req.State, a.now())); ok {
		out.Emergency = r.ID.String()
	}
	if in.IncludeAge {
		out.DNSKnownAsOf = a.dnsChecker.KnownAsOf(ctx, d)
	}
	return request.Reply(out), nil
}

// showSetup returns the setup page's data for the domain of the caller's link.
func (a *API) showSetup(ctx context.Context, _ *struct{}) (*setupResponse, error) {
	req := request.FromContext(ctx)
	link := req.Caller.SetupLink
	st, d, err := a.loadCheckedDomain(ctx, link.Domain)
	if err != nil {
		return nil, err
	}
	out := viewSetup(st, d, req.Language())
	out.CheckedAt = a.checkedAt(ctx, d)
	out.UsedByOtherTenant = isSharedWithOtherTenant(st, d)
	out.LinkExpiresAt = request.UnixTime(d.SetupLinkEnd(link.ExpiresAt))
	for _, mode := range st.AvailableModes(d) {
		out.AvailableModes = append(out.AvailableModes, domains.ModeName(mode))
	}
	if origin := out.Appearance.EmbeddingOrigin(); origin != "" {
		out.FrameAncestors = []string{origin}
	}
	if !d.Health().AwaitsCheck() && canApplyTemplate(&out.Domain) {
		out.OneClickURL = a.oneClick.pageURL(ctx, st, d)
	}
	return &setupResponse{out}, nil
}

// pageWaitTimeout is how long a page waits for the customer's name servers or DNS provider, which
// usually answer within a second.
const pageWaitTimeout = 4 * time.Second

// loadCheckedDomain returns the current state and the domain id, for a customer who is about to
// read its records. At most once a minute, it also requests a DNS check of the domain. If that is
// the domain's first check, it waits briefly for the result, so that the page can warn of existing
// records that the new ones would break.
func (a *API) loadCheckedDomain(ctx context.Context, id state.ID) (state.State, *state.Domain, error) {
	d, ok := a.LocalNode.State().Domain(id)
	if ok && a.pageTracker.allow(pageAction{id, actionOpen, d.Mode}, time.Minute, a.now()) {
		ctx, cancel := context.WithTimeout(ctx, pageWaitTimeout)
		defer cancel()
		if d.State == state.DomainPending && d.Health().AwaitsCheck() {
			_ = a.dnsChecker.Verify(ctx, d) // without a result, the problems say what is unchecked
		} else {
			a.dnsChecker.CheckSoon(ctx, id)
		}
	}
	st := a.LocalNode.State()
	if d, ok = st.Domain(id); !ok {
		return st, nil, domains.ConcurrentDeletionError(id)
	}
	return st, d, nil
}

// highestFromName returns the highest name, such as shop.example for send.shop.example, from which
// the tenant could send mail once the customer has added the records of d.
func highestFromName(d *state.Domain) dnsdata.Name {
	top := d.Name
	for n := range d.Name.SuffixesBelow(d.ExpectedSigningScope(d.CustomerZoneApex())) {
		if !d.NeedsAdminToList(n.Parent()) {
			top = n.Parent()
		}
	}
	return top
}

// viewSetup returns the part of the page's data that does not depend on a link.
func viewSetup(st state.State, d *state.Domain, l *i18n.Language) api.Setup {
	apex := d.CustomerZoneApex()
	out := api.Setup{
		Appearance:     platform.Appearance(st),
		Domain:         domains.ViewDomainIn(st, d, l),
		TenantName:     tenantDisplayName(st, d.Tenant),
		FromDomain:     highestFromName(d).Host(),
		Zone:           apex.Host(),
		AvailableModes: []api.DomainMode{},
		Conflicts:      viewConflicts(d),
	}
	if policy := st.OfferedDMARCTarget(d); policy != "" {
		out.DMARCCNAMETarget = policy.Host()
	}
	domains.AddDMARCRecord(&out, st, d)
	askToFinishImport(&out.Domain)
	hideInternals(&out.Domain, l)
	if p := dnsprovider.ByName(d.Health().Provider()); p != nil {
		out.DNSProvider = p.Name
		out.NeedsTrailingDot = p.NeedsTrailingDot
		out.ProviderHints = &api.DNSProviderHints{
			HelpURL:               p.HelpURL,
			FieldLabels:           p.FieldLabels,
			DelegationUnsupported: p.DelegationUnsupported,
		}
	}
	return out
}

// askToFinishImport changes how d appears on the setup page if its import is unfinished, that is,
// the customer's records do not lead to authd yet. Normally that is the operator's task. But an
// operator who sends a setup link has chosen to ask the customer, so the page asks them to change
// their records.
func askToFinishImport(d *api.Domain) {
	code := api.ProblemImportUnfinished
	if !d.HasProblem(code) {
		return
	}
	d.Status = api.StatusNeedsCustomer
	d.Problems = slices.DeleteFunc(d.Problems, func(p api.DomainProblem) bool { return p.Code == code })
	for _, r := range d.Records {
		if p := d.ProblemOf(r); p != nil && p.Severity == api.SeverityTip {
			p.Severity = api.SeverityWarning
		}
	}
}

// hideInternals removes from d what the holder of a link must not learn about the platform and its
// other tenants. The status still follows from the problems.
func hideInternals(d *api.Domain, l *i18n.Language) {
	d.Pool = ""
	d.Keys = []api.Key{}
	d.NextRotationAt = nil
	d.Problems = slices.DeleteFunc(d.Problems, func(p api.DomainProblem) bool {
		if p.Responsible == api.ResponsibleNone {
			return p.Code == api.ProblemKeyCompromised // it says until when forged mail verifies
		}
		return p.Responsible == api.ResponsibleOperator && p.Severity == api.SeverityTip
	})
	for i := range d.Problems {
		p := &d.Problems[i]
		p.Command = ""
		if p.Responsible == api.ResponsibleOperator {
			p.Code = "platform_problem"
			p.Message, p.Remedy = l.FormatProblemAndRemedy(i18n.NewMessage("platform-problem"))
		}
	}
}

// viewConflicts lists the existing records that d's problems name.
func viewConflicts(d *state.Domain) (list []api.ExistingRecord) {
	var atApex []api.ExistingRecord
	for _, p := range d.Problems() {
		if args := p.Args.Values(); args["records"] != "" {
			list = append(list, api.ExistingRecord{Name: args["name"], Records: strings.Split(args["records"], "\n")})
		}
		if strings.HasPrefix(p.Code, "conflict-delegation") && p.Observed != "" {
			atApex = []api.ExistingRecord{{Name: d.Name.Host(), Records: strings.Split(p.Observed, ", ")}}
		}
	}
	if len(list) == 0 {
		return atApex
	}
	return list
}

// isSharedWithOtherTenant reports whether another tenant sends from the same addresses as d.
// Tenants can open the setup page too, so it reports true only after the customer's DNS has
// authorized d. Merely adding a domain therefore reveals nothing about other tenants.
func isSharedWithOtherTenant(st state.State, d *state.Domain) bool {
	return d.VerifiedAt != 0 && st.Sending().SharesNameWithOtherTenant(d)
}

// checkDNSNow checks the customer's DNS and returns the setup page's data. It succeeds even if no
// name server answered, because the page reports that.
func (a *API) checkDNSNow(ctx context.Context, _ *struct{}) (*setupResponse, error) {
	req := request.FromContext(ctx)
	d, ok := req.State.Domain(req.Caller.SetupLink.Domain)
	if !ok {
		return nil, domains.ConcurrentDeletionError(req.Caller.SetupLink.Domain)
	}
	key := pageAction{domain: d.ID, kind: actionCheck}
	wait, ok := a.pageTracker.reserve(key, minDNSCheckInterval, minDNSCheckInterval, a.now())
	if !ok {
		return a.showSetup(ctx, nil) // the check that another request waits for begins after this one
	}
	if wait > 0 {
		// Later requests rely on this check, and a browser without scripts hangs up to send one.
		ctx = context.WithoutCancel(ctx)
		time.Sleep(wait)
	}
	err := a.dnsChecker.Verify(ctx, d)
	p := request.AsClientError(err)
	isRateLimited := p != nil && p.Status == http.StatusTooManyRequests
	if err != nil && !isRateLimited {
		return nil, err
	}
	a.checkTimes.set(d.ID, a.dnsChecker.KnownAsOf(ctx, d))
	return a.showSetup(ctx, nil)
}

// These are the minimum intervals between requests for one domain on one node.
const (
	minDNSCheckInterval   = 5 * time.Second
	minModeChangeInterval = 5 * time.Second
)

func (a *API) changeMode(ctx context.Context, in *struct{ Body api.SetSetupModeRequest }) (*setupResponse, error) {
	req := request.FromContext(ctx)
	d, ok := req.State.Domain(req.Caller.SetupLink.Domain)
	if !ok {
		return nil, domains.ConcurrentDeletionError(req.Caller.SetupLink.Domain)
	}
	if in.Body.Mode != domains.ModeName(d.Mode) {
		if !a.pageTracker.allow(pageAction{domain: d.ID, kind: actionChangeMode}, minModeChangeInterval, a.now()) {
			return nil, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "mode",
				"the setup mode was just changed: try again in %s",
				minModeChangeInterval).WithHeader("Retry-After", "5")
		}
		if wait := a.chargeCustomerChange(req.State, d.Tenant); wait > 0 {
			return nil, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "mode",
				"too many setup changes by this tenant's customers: try again in %s", wait).
				WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
		}
		command := state.ChangeMode{Domain: d.ID, Mode: domains.ModeNamed(in.Body.Mode)}
		if r := req.State.CheckNestingInMode(d, command.Mode); r != nil {
			return nil, request.FromRejection(r)
		}
		if _, err := a.Write(ctx, request.WaitParam{}, "selected on the setup page", command); err != nil {
			return nil, err
		}
	}
	return a.showSetup(ctx, nil)
}

const customerLimitKeyPrefix = "customers of "

// chargeCustomerChange charges one change to the limit that all customers of a tenant share. If the
// limit is exhausted, it returns how long to wait. Each change is stored and may need new keys, and
// a tenant can get a link for each of its domains, so a per-domain limit is not enough.
func (a *API) chargeCustomerChange(st state.State, tenant string) (wait time.Duration) {
	account, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return 0
	}
	return a.limiter.SpendTenant(customerLimitKeyPrefix, 1, account, a.now())
}

// A pageTracker limits how often each domain's setup page can cause work on one node.
type pageTracker struct {
	mu           sync.Mutex // guards lastActionAt
	lastActionAt map[pageAction]time.Time
}

// A pageAction identifies a rate-limited action on one domain's setup page.
type pageAction struct {
	domain state.ID
	kind   uint8
	mode   zone.Mode // only for actionOpen, because each mode has its own records
}

const (
	actionOpen       uint8 = iota // load the page, which causes a check
	actionCheck                   // check the DNS now
	actionChangeMode              // switch between delegated and CNAME mode
	actionAskLeader               // ask for the time of the last check
)

const maxPageTrackerEntries = 10_000

// allow reports whether at least interval has passed since the last such action. If so, it records
// the action.
func (t *pageTracker) allow(key pageAction, interval time.Duration, now time.Time) bool {
	_, ok := t.reserve(key, interval, 0, now)
	return ok
}

// reserve records an action for the earliest time that is at least interval after the last one, and
// returns how long the caller must wait for it. It reports false if that would exceed maxWait.
func (t *pageTracker) reserve(key pageAction, interval, maxWait time.Duration, now time.Time) (time.Duration, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastActionAt == nil {
		t.lastActionAt = map[pageAction]time.Time{}
	}
	last, ok := t.lastActionAt[key]
	var wait time.Duration
	if ok && last.Sub(now) <= maxWait { // otherwise, the clock was set back
		wait = max(0, last.Add(interval).Sub(now))
	}
	if wait > maxWait {
		return 0, false
	}
	if !ok {
		evictIfFull(t.lastActionAt, func(t time.Time) bool { return now.Sub(t) >= time.Minute })
	}
	t.lastActionAt[key] = now.Add(wait)
	return wait, true
}

// evictIfFull makes room for a new entry if m has maxPageTrackerEntries. It deletes expired entries
// first, and then arbitrary ones.
func evictIfFull[K comparable, V any](m map[K]V, isExpired func(V) bool) {
	if len(m) < maxPageTrackerEntries {
		return
	}
	maps.DeleteFunc(m, func(_ K, v V) bool { return isExpired(v) })
	for k := range m {
		if len(m) < maxPageTrackerEntries {
			return
		}
		delete(m, k)
	}
}
