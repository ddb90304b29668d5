package domains

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// DNSCheckTimeout is how long a request waits for a customer's name servers.
const DNSCheckTimeout = 8 * time.Second

// A DNSChecker checks customers' DNS records on demand, and adds the results of the leader's
// scheduled checks to API responses.
type DNSChecker struct {
	*request.Writer
	leader  Leader
	prober  dnscheck.Prober // nil if this node cannot send queries
	limiter *request.RateLimiter
	now     func() time.Time
}

// Register adds the DNS check operations to routes.
func (c *DNSChecker) Register(routes *request.Routes) {
	op := func(id, method, path, summary string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{"Domains"}, Summary: summary}
	}
	check := op("verify-domain", http.MethodPost, "/v1/domains/{domain}/verify", "Check the customer's DNS now")
	check.Tags = []string{request.TagCustomers}
	request.Register(routes, check, request.AccessApp|request.AccessSupport, c.verifyDomain)
	request.Register(routes, op("preflight-domain", http.MethodGet, "/v1/preflight/{name}", "Check a name's DNS for conflicts and warnings before adding it"), request.AccessRead|request.AccessApp, c.showPreflight)
	request.Register(routes, op("confirm-missing-records", http.MethodPost, "/v1/dns-checks/confirm-missing", "Confirm that many customers' records are really missing, ending the six-hour wait for a suspected resolver failure"), request.AccessAdmin, c.confirmMissingRecords)
}

// confirmMissingRecords tells the leader to accept the failed checks that it is holding back
// because too many domains failed at once.
func (c *DNSChecker) confirmMissingRecords(ctx context.Context, _ *struct{ request.ReasonParam }) (*struct {
	Body api.ConfirmMissingRecordsResponse
}, error) {
	n, ok := c.leader.ConfirmMissingRecords(ctx)
	if !ok {
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "the cluster has no leader, so the missing records were not confirmed: try again").WithHeader("Retry-After", "1")
	}
	return &struct {
		Body api.ConfirmMissingRecordsResponse
	}{api.ConfirmMissingRecordsResponse{AffectedDomains: n}}, nil
}

type (
	// A VerifyInput identifies the domain for [DNSChecker.Verify] to check.
	VerifyInput struct {
		request.DomainPath
		request.WaitParam
		request.ReasonParam
	}
	verifyResponse struct{ Body api.VerificationResult }
)

func (c *DNSChecker) verifyDomain(ctx context.Context, in *VerifyInput) (*verifyResponse, error) {
	out, err := c.Verify(ctx, in)
	if err == nil {
		omitPublicKeys(&out.Body.Domain)
	}
	return out, err
}

// Verify checks a domain's DNS records on demand. Records that it finds are committed at once. As
// always, a missing record is committed only after a second check has confirmed it, which the
// leader runs ten minutes later.
func (c *DNSChecker) Verify(ctx context.Context, in *VerifyInput) (*verifyResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if _, _, err := c.PreviousIdempotentResult(ctx, in.WaitParam); err != nil {
		return nil, err
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	budgetCtx, budget, err := c.AcquireQueryBudget(timeoutCtx, req.State, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return nil, err
	}
	defer budget.ReleaseAndCharge()
	report, err := dnscheck.CheckFull(budgetCtx, c.prober, req.State, d)
	if errors.Is(err, dnscheck.ErrNoResponse) && !budget.ServerBusy() {
		c.leader.CheckDNSSoon(ctx, d.ID) // so that the leader sees the failure too
		return nil, request.Errorf(http.StatusBadGateway, api.CodeUpstreamDNSFailure, "", "no name server responded for %s, so nothing was changed: %s", d.Name.Host(), err)
	}
	if err != nil && !budget.ServerBusy() {
		return nil, fmt.Errorf("check DNS of %s: %w", d.Name.Host(), err)
	}
	out := api.VerificationResult{
		AllRecordsFound: report.Complete(), Zone: report.Zone.Host(),
		RespondingNameservers: append([]string{}, report.Servers...), UnreachableNameservers: append([]string{}, report.Failures...),
	}
	command, _ := dnscheck.KeepOnlyImprovements(d, report.Command())
	if req.State.Settings().VerificationDisabled {
		command = report.Command() // there are no scheduled checks to confirm missing records
	}
	if budget.ServerBusy() {
		// Records that seem to be missing may not have been queried.
		out.AllRecordsFound = false
		out.Detail = fmt.Sprintf("the check of %s is incomplete, because authd has reached its query limit for the domain's name servers; it checks again within a minute", d.Name.Host())
	} else if d.WouldChangeOnDNSCheck(command, c.now().Unix()) {
		// The customer changed the DNS, so the change is not attributed to the caller.
		results, index, err := c.ProposeAs(ctx, cluster.Actor{ID: leader.ActorDNSChecks, Reason: in.ReasonParam.Reason}, command)
		if err != nil {
			return nil, err
		}
		if r := results[0].Rejection; r != nil && r.Kind != apply.KindInvalid && r.Kind != apply.KindConflict {
			return nil, request.FromRejection(r)
		} else if r != nil {
			out.Detail = r.Message // not a failure of the request: another tenant holds part of the name
		} else if err := c.AwaitPropagationIfRequested(ctx, in.WaitParam, index, c.PropagationQuestions(ctx, in.WaitParam, []state.Command{command}, results)...); err != nil {
			return nil, err
		}
	}
	if out.Detail == "" {
		// The servers were not busy, and the result was not rejected.
		c.leader.ShareDNSCheck(ctx, report, request.ClusterTime(c.Replica.State(), c.now()))
	}
	if !out.AllRecordsFound {
		c.leader.CheckDNSSoon(ctx, d.ID)
	}
	st := c.Replica.State()
	current, ok := st.Domain(d.ID)
	if !ok {
		return nil, ConcurrentDeletionError(d.ID)
	}
	out.Domain = viewDomainWithKeys(st, current)
	SetCustomerZone(&out.Domain, report.Zone)
	addRecordCheckResults(&out, report, budget.ServerBusy())
	return &verifyResponse{out}, nil
}

// discoverCustomerZone finds the zone in which the customer of a new domain must add the records,
// and sets it in out. It is needed only before the first DNS check. A registered domain is always a
// zone, so most domains need no query. If the name servers do not answer in time, out keeps the
// registered domain as its zone.
func (c *DNSChecker) discoverCustomerZone(ctx context.Context, st state.State, d *state.Domain, out *api.Domain) {
	parent := d.Name
	if d.Mode == zone.ModeDelegated {
		parent = parent.Parent()
	}
	if parent == d.RegisteredDomain || d.State != state.DomainPending || d.ZoneApexLabelCount != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, zoneDiscoveryTimeout)
	defer cancel()
	ctx, budget, err := c.AcquireQueryBudget(ctx, st, d.Tenant, false)
	if err != nil {
		return
	}
	defer budget.ReleaseAndCharge()
	if apex := dnscheck.FindCustomerZone(ctx, c.prober, st, d); apex != "" {
		SetCustomerZone(out, apex)
	}
}

// zoneDiscoveryTimeout is how long the response for a new domain waits for the customer's name
// servers.
const zoneDiscoveryTimeout = 2 * time.Second

// addRecordCheckResults adds the result of a DNS check to each record in out. If busy is set, some
// queries were not sent.
func addRecordCheckResults(out *api.VerificationResult, report *dnscheck.Report, busy bool) {
	out.Domain.DNSWarnings, out.Domain.DNSWarningsData = viewNotes(report.Notes)
	numFound := 0
	for i := range min(len(report.Records), len(out.Domain.Records)) {
		r := &report.Records[i]
		record := &out.Domain.Records[i]
		if busy && r.Observed.Status == state.StatusUnknown {
			continue // keep the previous status
		}
		record.Status = api.RecordStatus(r.Status().String())
		record.ObservedAnswer = r.Answer
		record.Fix = api.RecordFix(r.Fix)
		setAdvice(record, r.Advice)
		if r.Observed.Status == state.StatusFound {
			record.ObservedAnswer = ""
			numFound++
		}
	}
	addRecordRemovalAdvice(&out.Domain)
	if out.Detail == "" {
		out.Detail = fmt.Sprintf("found %d of %d records in the customer's DNS", numFound, len(report.Records))
	}
}

// setAdvice sets the advice for the customer in r from m.
func setAdvice(r *api.Record, m i18n.Message) {
	r.Advice, r.AdviceData = m.Text, nil
	_, r.Remedy = i18n.English().FormatProblemAndRemedy(m)
	if m.Code != "" {
		r.AdviceData = &api.AdviceData{MessageCode: m.Code, MessageArgs: m.Values}
	}
	if m.Code == adviceAddInOtherZone {
		r.Zone = m.Values["zone"]
		r.RelativeName = m.Values["name"]
	}
}

// viewNotes returns notes both as English sentences and as structured data.
func viewNotes(notes []i18n.Message) (sentences []string, data []api.AdviceData) {
	sentences, data = []string{}, []api.AdviceData{}
	for _, n := range notes {
		sentences = append(sentences, n.Text)
		data = append(data, api.AdviceData{MessageCode: n.Code, MessageArgs: n.Values})
	}
	return sentences, data
}

// FillLastCheck adds the result of the leader's last DNS check of d to out, and returns it. It
// returns the zero value if there is no result for d's current records.
func (c *DNSChecker) FillLastCheck(ctx context.Context, d *state.Domain, out *api.Domain) leader.DNSCheckStatus {
	s, ok := c.leader.LastDNSCheck(ctx, d.ID)
	if !ok || !addDNSCheck(out, &s) {
		return leader.DNSCheckStatus{}
	}
	return s
}

// fillLastChecks is like [DNSChecker.FillLastCheck] for a list of domains.
func (c *DNSChecker) fillLastChecks(ctx context.Context, list []api.Domain) []leader.DNSCheckStatus {
	ids := make([]state.ID, len(list))
	for i := range list {
		ids[i], _ = state.ParseID(list[i].ID) // cannot fail: ViewDomain formatted the ID
	}
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	statuses := c.leader.LastDNSChecks(ctx, ids)
	for i := range statuses {
		if !addDNSCheck(&list[i], &statuses[i]) {
			statuses[i] = leader.DNSCheckStatus{}
		}
	}
	return statuses
}

// addDNSCheck adds the result of a DNS check to out and reports whether it did. It adds nothing if
// no check has run or is scheduled, or if the check was for different records.
func addDNSCheck(out *api.Domain, s *leader.DNSCheckStatus) bool {
	if s.CheckedAt == 0 && s.NextCheckAt == 0 {
		return false
	}
	for i := range s.Records {
		// The customer may have changed the mode since the check.
		if i >= len(out.Records) || s.Records[i].Value != out.Records[i].Value || s.Records[i].Name != out.Records[i].Name {
			return false
		}
	}
	out.DNSCheck = &api.DNSCheck{LastCheckAt: request.UnixTimeOrNil(s.CheckedAt), NextCheckAt: request.UnixTimeOrNil(s.NextCheckAt), UnreachableNameservers: s.UnreachableNameservers, UnreachableSince: request.UnixTimeOrNil(s.NameServersDownSince)}
	out.DNSWarnings, out.DNSWarningsData = viewNotes(s.Notes)
	for i := range s.Records {
		checked, record := &s.Records[i], &out.Records[i]
		record.ObservedAnswer = checked.Answer
		record.Fix = api.RecordFix(checked.Fix)
		setAdvice(record, checked.Advice)
	}
	if s.CheckedAt != 0 && len(s.Records) == 0 {
		advice := i18n.NewMessage("nameservers-unreachable")
		if s.HasInternalView() {
			advice = s.Notes[0]
		}
		for i := range out.Records {
			if r := &out.Records[i]; r.Status != api.RecordFound {
				setAdvice(r, advice)
			}
		}
	}
	addRecordRemovalAdvice(out)
	return true
}

// checkStandbyRecords checks the customer's DNS before a manual rotation, and returns an error if
// the record for the next key is missing or wrong. If the check cannot be completed, it returns
// nil, so the rotation relies on the previous check.
func (c *DNSChecker) checkStandbyRecords(ctx context.Context, d *state.Domain) error {
	st, ring := c.Replica.State(), d.Ring()
	if st.Settings().VerificationDisabled || !st.CanSign(d) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	ctx, budget, err := c.AcquireQueryBudget(ctx, st, d.Tenant, true)
	if err != nil {
		return nil
	}
	defer budget.ReleaseAndCharge()
	report, err := dnscheck.CheckFull(ctx, c.prober, st, d)
	if err != nil {
		return nil
	}
	observed := report.Command().Records
	for _, r := range report.Records {
		if r.Purpose != state.PurposeDKIM && r.Purpose != state.PurposeDelegation {
			continue
		}
		k, ok := ring.KeyBySelector(d.SlotLabel(r.CustomerRecord))
		isNextKey := d.Mode == zone.ModeDelegated || ok && k.Stage == keys.Standby && ring.IsResolvable(k) && ring.NextSwitchIsRoutine(k.Algorithm)
		if s := observed[r.CustomerRecord.ObservedIndex].Status; isNextKey && (s == state.StatusMissing || s == state.StatusWrong) {
			c.leader.CheckDNSSoon(ctx, d.ID)
			return request.Errorf(http.StatusConflict, api.CodeConflict, "domain",
				"the next key's record %s is missing or incorrect in the customer's DNS, so receivers could not verify its signatures. For details, run: authd check %s",
				r.Owner.Host(), d.Name.Host())
		}
	}
	return nil
}

// LookupTXT queries the authoritative servers of name for its TXT records.
func (c *DNSChecker) LookupTXT(ctx context.Context, name string) ([]string, error) {
	return c.LookupTXTChargedTo(ctx, dnsprobe.Requester{}, name)
}

// LookupTXTChargedTo is like [DNSChecker.LookupTXT], but charges the queries to requester.
func (c *DNSChecker) LookupTXTChargedTo(ctx context.Context, requester dnsprobe.Requester, name string) ([]string, error) {
	if c.prober == nil {
		return nil, errors.New("this node cannot query name servers")
	}
	n, err := zone.ParseName(name)
	if err != nil {
		return nil, err
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{{Name: n, Type: zone.TypeTXT}}, ServersPerZone: 1, Requester: requester})
	if err != nil {
		return nil, err
	}
	if len(traces) != 1 || len(traces[0].Views) == 0 || traces[0].Views[0].Outcome == dnsprobe.OutcomeUnknown {
		// The outcome is also unknown if the servers of a CNAME's target do not answer.
		return nil, fmt.Errorf("no response from the name servers of %s", name)
	}
	var texts []string
	for _, r := range traces[0].Views[0].Records {
		if r.Type == zone.TypeTXT {
			texts = append(texts, strings.Join(r.TXTStrings, ""))
		}
	}
	return texts, nil
}

// CheckSoon asks the leader to check a domain's DNS records soon.
func (c *DNSChecker) CheckSoon(ctx context.Context, id state.ID) { c.leader.CheckDNSSoon(ctx, id) }
