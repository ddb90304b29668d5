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

// ProbeTime is how long a request waits for customers' name servers.
const DNSCheckTimeout = 8 * time.Second

// DNSChecks does the DNS checks that somebody asks for, and shows what the leader found in its own.
type DNSChecker struct {
	*request.Writer
	leader  Leader
	prober  dnscheck.Prober // nil: this node cannot ask
	limiter *request.RateLimiter
	now     func() time.Time
}

func (c *DNSChecker) Register(routes *request.Routes) {
	op := func(id, method, path, summary string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{"Domains"}, Summary: summary}
	}
	check := op("verify-domain", http.MethodPost, "/v1/domains/{domain}/verify", "Check the customer's DNS now")
	check.Tags = []string{request.TagCustomers}
	request.Register(routes, check, request.AccessTenantOrApp|request.AccessSupport, c.verifyDomain)
	request.Register(routes, op("preflight", http.MethodGet, "/v1/preflight/{name}", "Check the DNS of a name before it is added: what our records would break, and what the customer should know"), request.AccessRead|request.AccessTenantOrApp, c.showPreflight)
	request.Register(routes, op("confirm-dns-checks", http.MethodPost, "/v1/dns-checks/confirm", "State that many customers' records are really gone. Otherwise authd suspects its own resolvers, and waits for six hours"), request.AccessAdmin, c.confirmMissingRecords)
}

// confirmDNSChecks lets the leader believe the bad news that waits because too many domains had it at once.
func (c *DNSChecker) confirmMissingRecords(ctx context.Context, _ *struct{ request.ReasonParam }) (*struct{ Body api.ConfirmMissingResponse }, error) {
	n, ok := c.leader.ConfirmMissingRecords(ctx)
	if !ok {
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "there is no leader that could continue").WithHeader("Retry-After", "1")
	}
	return &struct{ Body api.ConfirmMissingResponse }{api.ConfirmMissingResponse{Domains: n}}, nil
}

type (
	// VerifyInput names the domain to check.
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

// Verify does a DNS check because somebody asks. What it finds counts at once. What it
// misses counts once another check has confirmed it, as always: the leader checks again in ten minutes.
func (c *DNSChecker) Verify(ctx context.Context, in *VerifyInput) (*verifyResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if _, _, err := c.PreviousResult(ctx, in.WaitParam); err != nil {
		return nil, err
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	budgetCtx, budget, err := c.AcquireBudget(timeoutCtx, req.State, d.Tenant, d.VerifiedAt != 0)
	if err != nil {
		return nil, err
	}
	defer budget.Done()
	report, err := dnscheck.CheckFull(budgetCtx, c.prober, req.State, d)
	if errors.Is(err, dnscheck.ErrNoResponse) && !budget.ServerBusy() {
		c.leader.CheckDNSSoon(ctx, d.ID) // so that others see it, too
		return nil, request.Errorf(http.StatusBadGateway, api.CodeUpstreamDNSFailure, "", "no name server could be asked about %s, so nothing was changed: %s", d.Name.Host(), err)
	}
	if err != nil && !budget.ServerBusy() {
		return nil, fmt.Errorf("checking the DNS of %s: %w", d.Name.Host(), err)
	}
	out := api.VerificationResult{
		Complete: report.Complete(), Zone: report.Zone.Host(),
		Servers: append([]string{}, report.Servers...), UnreachableServers: append([]string{}, report.Failures...),
	}
	command, _ := dnscheck.KeepOnlyImprovements(d, report.Command())
	if req.State.Settings().VerificationDisabled {
		command = report.Command() // nobody else checks
	}
	if budget.ServerBusy() { // what is missing may only not have been asked for
		out.Complete = false
		out.Detail = fmt.Sprintf("the name servers of %s are busy with other queries from authd, which checks again within a minute", d.Name.Host())
	} else if d.IsChangedByCheck(command, c.now().Unix()) {
		// What the customer did to their DNS is no change of whoever had authd do the check.
		results, index, err := c.ProposeAs(ctx, cluster.Actor{ID: leader.ActorDNSChecks, Reason: in.ReasonParam.Reason}, command)
		if err != nil {
			return nil, err
		}
		if r := results[0].Rejection; r != nil && r.Kind != apply.KindInvalid && r.Kind != apply.KindConflict {
			return nil, request.FromRejection(r)
		} else if r != nil {
			out.Detail = r.Message // an answer, and no error: another tenant has a part of the name
		} else if err := c.WaitIfRequested(ctx, in.WaitParam, index, c.PropagationQuestions(ctx, in.WaitParam, []state.Command{command}, results)...); err != nil {
			return nil, err
		}
	}
	if out.Detail == "" { // neither busy nor refused
		c.leader.ShareDNSCheck(ctx, report, request.ClusterTime(c.Replica.State(), c.now()))
	}
	if !out.Complete {
		c.leader.CheckDNSSoon(ctx, d.ID)
	}
	st := c.Replica.State()
	current, ok := st.Domain(d.ID)
	if !ok {
		return nil, ConcurrentDeletionError(d.ID)
	}
	out.Domain = ViewDomainWithKeys(st, current)
	SetCustomerZone(&out.Domain, report.Zone)
	addReport(&out, report, budget.ServerBusy())
	return &verifyResponse{out}, nil
}

// placeNew finds the zone in which a new customer adds the records, before the first DNS check. A registered domain is a zone, so most customers'
// name servers are not asked. If they don't answer soon, the registered domain counts.
func (c *DNSChecker) discoverCustomerZone(ctx context.Context, st state.State, d *state.Domain, out *api.Domain) {
	parent := d.Name
	if d.Mode == zone.ModeDelegated {
		parent = parent.Parent()
	}
	if parent == d.RegisteredDomain || d.State != state.DomainPending || d.ZoneLabels != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, zoneDiscoveryTimeout)
	defer cancel()
	ctx, budget, err := c.AcquireBudget(ctx, st, d.Tenant, false)
	if err != nil {
		return
	}
	defer budget.Done()
	if apex := dnscheck.FindCustomerZone(ctx, c.prober, st, d); apex != "" {
		SetCustomerZone(out, apex)
	}
}

// placeTime is how long the reply about a new domain waits for the customer's name servers.
const zoneDiscoveryTimeout = 2 * time.Second

// viewReport adds what a DNS check found for each record. busy: some was not asked for.
func addReport(out *api.VerificationResult, report *dnscheck.Report, busy bool) {
	out.Domain.Notes, out.Domain.NotesData = viewNotes(report.Notes)
	numFound := 0
	for i := range min(len(report.Records), len(out.Domain.Records)) {
		r, record := &report.Records[i], &out.Domain.Records[i]
		if busy && r.Observed.Status == state.StatusUnknown {
			continue // what was known stays
		}
		record.Status, record.Answer, record.Fix = r.Status().String(), r.Answer, string(r.Fix)
		setAdvice(record, r.Advice)
		if r.Observed.Status == state.StatusFound {
			record.Answer = ""
			numFound++
		}
	}
	addRemovalAdvice(&out.Domain)
	if out.Detail == "" {
		out.Detail = fmt.Sprintf("%d of %d records are in the customer's DNS", numFound, len(report.Records))
	}
}

// advise tells the customer what to do about a record.
func setAdvice(r *api.Record, m i18n.Message) {
	r.Advice, r.AdviceData = m.Text, nil
	_, r.Remedy = i18n.English().FormatParts(m)
	if m.Code != "" {
		r.AdviceData = &api.AdviceData{Code: m.Code, Values: m.Values}
	}
	if m.Code == adviceAddInOtherZone {
		r.Zone, r.Host = m.Values["zone"], m.Values["name"]
	}
}

// viewNotes gives the sentences, and the same as data.
func viewNotes(notes []i18n.Message) (sentences []string, data []api.AdviceData) {
	sentences, data = []string{}, []api.AdviceData{}
	for _, n := range notes {
		sentences, data = append(sentences, n.Text), append(data, api.AdviceData{Code: n.Code, Values: n.Values})
	}
	return sentences, data
}

// Last adds what the leader's last DNS check found for these records, and returns it.
func (c *DNSChecker) FillLastCheck(ctx context.Context, d *state.Domain, out *api.Domain) leader.DNSCheckStatus {
	s, ok := c.leader.LastDNSCheck(ctx, d.ID)
	if !ok || !addDNSCheck(out, &s) {
		return leader.DNSCheckStatus{}
	}
	return s
}

// lastOfEach does so for a list of domains.
func (c *DNSChecker) fillLastChecks(ctx context.Context, list []api.Domain) []leader.DNSCheckStatus {
	ids := make([]state.ID, len(list))
	for i := range list {
		ids[i], _ = state.ParseID(list[i].ID) // we have written it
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

// addDNSCheck adds what a check found to a domain. It returns false if there was none and none comes, or if it was for other records.
func addDNSCheck(out *api.Domain, s *leader.DNSCheckStatus) bool {
	if s.CheckedAt == 0 && s.NextCheckAt == 0 {
		return false
	}
	for i := range s.Records { // the customer may have chosen other records since
		if i >= len(out.Records) || s.Records[i].Value != out.Records[i].Value || s.Records[i].Name != out.Records[i].Name {
			return false
		}
	}
	out.DNSCheck = &api.DNSCheck{At: request.UnixTimeOrNil(s.CheckedAt), NextAt: request.UnixTimeOrNil(s.NextCheckAt), UnreachableServers: s.UnreachableServers, UnreachableSince: request.UnixTimeOrNil(s.UnreachableSince)}
	out.Notes, out.NotesData = viewNotes(s.Notes)
	for i := range s.Records {
		checked, record := &s.Records[i], &out.Records[i]
		record.Answer, record.Fix = checked.Answer, string(checked.Fix)
		setAdvice(record, checked.Advice)
	}
	if s.CheckedAt != 0 && len(s.Records) == 0 { // nobody answered
		for i := range out.Records {
			if r := &out.Records[i]; r.Status != state.StatusFound.String() && !r.OnlyForTXTKeys() {
				setAdvice(r, i18n.NewMessage("servers-silent"))
			}
		}
	}
	addRemovalAdvice(out)
	return true
}

// checkNextRecords checks the customer's DNS before somebody rotates a domain's keys by hand. It refuses that if the
// record of the next key is gone. If nobody answers, the last DNS check counts.
func (c *DNSChecker) checkStandbyRecords(ctx context.Context, d *state.Domain) error {
	st, ring := c.Replica.State(), d.Ring()
	if st.Settings().VerificationDisabled || !st.CanSign(d) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	ctx, budget, err := c.AcquireBudget(ctx, st, d.Tenant, true)
	if err != nil {
		return nil
	}
	defer budget.Done()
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
		isNextKey := d.Mode == zone.ModeDelegated || ok && k.Stage == keys.Standby && ring.IsResolvable(k) && ring.SwitchCanWait(k.Algorithm)
		if s := observed[r.CustomerRecord.ObservedIndex].Status; isNextKey && (s == state.StatusMissing || s == state.StatusWrong) {
			c.leader.CheckDNSSoon(ctx, d.ID)
			return request.Errorf(http.StatusConflict, api.CodeConflict, "domain",
				"the DNS record %s of the next key is not in the customer's DNS any more, so receivers could not verify the mail: authd check %s says what to do",
				r.Owner.Host(), d.Name.Host())
		}
	}
	return nil
}

// TXT asks the servers of a name's zone for its TXT records.
func (c *DNSChecker) LookupTXT(ctx context.Context, name string) ([]string, error) {
	return c.LookupTXTAs(ctx, dnsprobe.Requester{}, name)
}

// TXTFor is TXT with queries that count for a party.
func (c *DNSChecker) LookupTXTAs(ctx context.Context, requester dnsprobe.Requester, name string) ([]string, error) {
	if c.prober == nil {
		return nil, errors.New("this node asks no name servers")
	}
	n, err := zone.ParseName(name)
	if err != nil {
		return nil, err
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{{Name: n, Type: zone.TypeTXT}}, ServersPerZone: 1, Requester: requester})
	if err != nil {
		return nil, err
	}
	if len(traces) != 1 || len(traces[0].Views) == 0 || traces[0].Views[0].Outcome == dnsprobe.OutcomeUnknown { // also where a CNAME leads
		return nil, fmt.Errorf("no name server of %s answers", name)
	}
	var texts []string
	for _, r := range traces[0].Views[0].Records {
		if r.Type == zone.TypeTXT {
			texts = append(texts, strings.Join(r.Strings, ""))
		}
	}
	return texts, nil
}

// Soon has the leader check a domain's DNS soon.
func (c *DNSChecker) CheckSoon(ctx context.Context, id state.ID) { c.leader.CheckDNSSoon(ctx, id) }
