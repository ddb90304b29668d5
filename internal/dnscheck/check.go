package dnscheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// Prober asks customers' DNS; *dnsprobe.Prober does.
type Prober interface {
	Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error)
	ZoneCuts(ctx context.Context, by dnsprobe.Requester, name, below zone.Name) ([]zone.Name, error)
	IsBogus(ctx context.Context, q zone.Question) (bool, error)
	NSECDenialTTL(ctx context.Context, by dnsprobe.Requester, apex, beside zone.Name) (time.Duration, error)
}

// Record is a record that the customer has to add, and what stands in its place.
type Record struct {
	state.CustomerRecord
	// Seen is what a check adds to the domain. Since is not set.
	Observed state.ObservedRecord
	// Answer is what the customer's DNS says now, for people; empty: nothing is there.
	Answer string
	// Advice is what the customer should do; no code and no text: nothing. Fix is which part of the record it is about.
	Advice i18n.Message
	Fix    FixKind
	// Beside: the record is there, and another one with its name keeps it from counting. The advice is at that one.
	BlockedBySibling bool

	found verdict
	place RecordLocation // of a record that is missing
}

// Status is what the record's customer sees.
func (r *Record) Status() state.RecordStatus {
	if r.BlockedBySibling {
		return state.StatusFound
	}
	return r.Observed.Status
}

// Fix is which part of a record the customer has to change. The API has the same words.
type FixKind string

// The parts; empty: the customer can change nothing.
const (
	FixAdd   FixKind = "add"  // the record is not there
	FixName  FixKind = "name" // it stands at another name
	FixValue FixKind = "value"
	FixType  FixKind = "type"
	FixWait  FixKind = "wait"  // it is there, and some name servers do not have it yet
	FixOther FixKind = "other" // other records are in its way
)

// Report is what one DNS check found.
type Report struct {
	Domain *state.Domain
	// Zone is where the customer adds records; empty: that is not known.
	Zone     zone.Name
	Servers  []string // that answered, "name/address"
	Failures []string // that did not, and why; also questions that nobody answered
	Records  []Record
	// Top is the highest name that the customer's DNS lets the domain sign for; empty: this check does
	// not say.
	SigningScope zone.Name
	// Elsewhere: all records that can prove the domain point to another tenant's domain here.
	PointsToOtherTenant bool
	// Strict: the customer's DMARC policy wants a signature of exactly the From: domain.
	StrictAlignment bool
	// Notes are about other records in the customer's DNS that cause trouble.
	Notes []i18n.Message

	mistake state.Misconfiguration
	// denied is for how long caches may deny the records that this check found first; 0: they don't.
	denied time.Duration
}

// ErrUnasked is why nothing is known: no name server of the customer's answered.
var ErrNoResponse = errors.New("no name server of the customer's answered")

// Command is what the machine takes of a report.
func (r *Report) Command() state.RecordDNSCheck {
	c := state.RecordDNSCheck{ID: r.Domain.ID, Records: make([]state.ObservedRecord, r.Domain.ObservedCount()), Servers: r.Servers, PointsToOtherTenant: r.PointsToOtherTenant}
	for _, one := range r.Records {
		// A delegation has several records and one place: it works if one of them does.
		if at := one.CustomerRecord.ObservedIndex; at >= 0 && at < len(c.Records) && c.Records[at].Status != state.StatusFound {
			c.Records[at] = one.Observed
		}
	}
	if r.Domain.Mode == zone.ModeDelegated && c.Records[0].Status == state.StatusFound && !r.Complete() {
		c.Records[0].Partial = true
	}
	if r.SigningScope != "" {
		c.ScopeLabels = uint8(r.SigningScope.NumLabels())
	}
	if r.Zone != r.Domain.CustomerZone() {
		c.ZoneLabels = uint8(r.Zone.NumLabels())
	}
	c.Misconfiguration, c.AggressiveNSECTTL = r.mistake, uint32(r.denied/time.Second)
	return c
}

// mistaken says whether the customer has to change something that they did.
func (r *Report) mistaken() state.Misconfiguration {
	for i := range r.Records {
		switch r.Records[i].Fix {
		case FixName, FixValue, FixType, FixOther:
			return state.MisconfigurationFound
		}
	}
	return state.MisconfigurationNone
}

// Complete says whether each record that the customer has to add is found.
func (r *Report) Complete() bool {
	return !slices.ContainsFunc(r.Records, func(one Record) bool { return one.Observed.Status != state.StatusFound })
}

// checker is one DNS check under way.
type checker struct {
	ask    Prober
	m      state.State
	d      *state.Domain
	ours   []zone.Name
	traces map[zone.Question]dnsprobe.Trace
	report *Report
}

func newChecker(ask Prober, m state.State, d *state.Domain) *checker {
	l := &checker{ask: ask, m: m, d: d, traces: map[zone.Question]dnsprobe.Trace{}, report: &Report{Domain: d}}
	for p := range m.PlatformConfig().AllZones() {
		l.ours = append(l.ours, p.Apex)
	}
	return l
}

// Quick asks one server of the customer's, and says whether all is as the machine has it. Most checks
// end here, so that a million domains cost little. An error: nobody answered.
func CheckQuick(ctx context.Context, ask Prober, m state.State, d *state.Domain) (same bool, err error) {
	if d.IsVerifiedByImportOnly() { // its state needs proof
		return false, nil
	}
	l := newChecker(ask, m, d)
	if err := l.records(ctx, 1); err != nil {
		return false, err
	}
	if err := l.veto(ctx); err != nil {
		return false, err
	}
	news := l.report.Command()
	for i, r := range news.Records {
		if i >= len(d.Observed) || d.Observed[i].Partial || r.Status == state.StatusUnknown || r.Status != d.Observed[i].Status || r.TXTKeyID != d.Observed[i].TXTKeyID || r.ProvesOwnership != d.Observed[i].ProvesOwnership {
			return false, nil
		}
	}
	return news.ZoneLabels == 0, nil
}

// Full checks all of a domain's records, at all name servers of the customer's, and finds out what is
// wrong. An error wraps ErrUnasked: nothing is known.
func CheckFull(ctx context.Context, ask Prober, m state.State, d *state.Domain) (*Report, error) {
	return newChecker(ask, m, d).check(ctx)
}

// check does one DNS check.
func (c *checker) check(ctx context.Context) (*Report, error) {
	if err := c.records(ctx, 0); err != nil {
		c.replaced(ctx)
		for i := range c.report.Records {
			r := &c.report.Records[i]
			r.Fix, r.Advice = c.advice(r)
		}
		return c.report, err
	}
	if err := c.veto(ctx); err != nil {
		c.report.Failures = append(c.report.Failures, "the resolvers of this node do not say whether the zone's DNSSEC signatures are right")
	}
	if err := c.denial(ctx); err != nil {
		return c.report, err
	}
	if c.proven() {
		c.reach(ctx)
	}
	c.advise(ctx)
	c.report.mistake = c.report.mistaken()
	c.mail(ctx)
	return c.report, nil
}

// records asks for the records that the customer has to add, and judges them. servers is how many of
// each zone's servers are asked; 0: all.
func (c *checker) records(ctx context.Context, servers int) error {
	wanted := c.d.CustomerRecords()
	var questions []zone.Question
	for _, r := range wanted {
		if q := questionFor(r); !slices.Contains(questions, q) {
			questions = append(questions, q)
		}
	}
	if c.d.Mode == zone.ModeDelegated {
		questions = append(questions, zone.Question{Name: c.d.Name, Type: zone.TypeDS})
	}
	if err := c.trace(ctx, servers, questions...); err != nil {
		return err
	}
	if err := c.linkHost(ctx, wanted); err != nil {
		return err
	}
	if err := c.bounceSPF(ctx, servers, wanted); err != nil {
		return err
	}
	for _, r := range wanted {
		c.report.Records = append(c.report.Records, c.judge(r))
	}
	c.report.PointsToOtherTenant = c.elsewhere()
	if len(c.report.Servers) == 0 {
		return fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	return nil
}

// bounceSPF asks for the SPF record of the bounce host, if the customer's DNS has mail hosts in place of an
// alias. With an alias, receivers get ours.
func (c *checker) bounceSPF(ctx context.Context, servers int, wanted []state.CustomerRecord) error {
	for _, r := range wanted {
		copied := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }
		if r.Purpose == state.PurposeBounce && slices.ContainsFunc(c.traces[questionFor(r)].Views, copied) {
			return c.trace(ctx, servers, zone.Question{Name: r.Owner, Type: zone.TypeTXT})
		}
	}
	return nil
}

// includesOurs says whether the SPF record at a name includes that of the domain's pool. With several SPF records, receivers take none
// (RFC 7208 section 4.5).
func (c *checker) includesOurs(n zone.Name) bool {
	ours, ok := c.m.PlatformConfig().SPFIncludeName(c.d.Pool)
	return ok && slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.ServerView) bool {
		all := spfTerms(v.Records)
		return len(all) == 1 && slices.Contains(all[0], "include:"+ours.Host())
	})
}

func (c *checker) hasSPF(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.ServerView) bool { return len(spfTerms(v.Records)) > 0 })
}

// spfTerms are the terms of each SPF record among TXT records.
func spfTerms(records []dnsprobe.RR) (all [][]string) {
	for _, one := range records {
		if terms := strings.Fields(strings.ToLower(strings.Join(one.Strings, ""))); len(terms) > 0 && terms[0] == "v=spf1" {
			all = append(all, terms)
		}
	}
	return all
}

// linkHost asks for the addresses of the pool's link host, if that is somebody else's, such as a CDN's, and
// the customer's DNS has addresses in place of an alias.
func (c *checker) linkHost(ctx context.Context, wanted []state.CustomerRecord) error {
	pool, ok := c.m.PlatformConfig().Pool(c.d.Pool)
	if !ok || pool.TrackingCNAME == "" {
		return nil
	}
	for _, r := range wanted {
		flat := slices.ContainsFunc(c.traces[questionFor(r)].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords })
		if r.Purpose == state.PurposeTracking && flat {
			return c.trace(ctx, 1, zone.Question{Name: pool.TrackingCNAME, Type: zone.TypeA})
		}
	}
	return nil
}

// trace asks questions. servers is how many of a zone's servers are asked; 0: all, and for wildcards too.
func (c *checker) trace(ctx context.Context, servers int, questions ...zone.Question) error {
	return c.request(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: servers, DetectWildcards: servers == 0})
}

// request asks questions that were not asked before, and keeps the answers.
func (c *checker) request(ctx context.Context, r dnsprobe.TraceRequest) error {
	r.OwnZones, r.Requester = c.ours, c.party()
	questions := slices.DeleteFunc(r.Questions, func(q zone.Question) bool {
		_, asked := c.traces[q]
		return asked || q.Name == ""
	})
	for len(questions) > 0 {
		r.Questions = questions[:min(len(questions), maxQuestions)]
		questions = questions[len(r.Questions):]
		traces, err := c.ask.Trace(ctx, r)
		if err != nil {
			return err
		}
		for _, t := range traces {
			c.traces[t.Question] = t
			c.noteTrace(t)
		}
	}
	return nil
}

// party is for whom questions are asked. What a claim says of its name counts for nothing: a stranger could take the
// turns of the customer who has it.
func (c *checker) party() dnsprobe.Requester {
	p := dnsprobe.Requester{Tenant: c.d.Tenant}
	if t, ok := c.m.Accounts().Tenant(c.d.Tenant); ok {
		p.Bucket = t.QuotaBucket()
	}
	if c.d.VerifiedAt != 0 {
		p.RegisteredDomain = c.d.PaidDomain
	}
	return p
}

// maxQuestions is how many questions one request to internal/dnsprobe has at most.
const maxQuestions = 32

// noteTrace notes who answered.
func (c *checker) noteTrace(t dnsprobe.Trace) {
	above := t.Zone != "" && c.d.Name.In(t.Zone)
	if !above && !t.Question.Name.In(c.d.Name) {
		return // somebody else's
	}
	if above && c.report.Zone == "" {
		c.report.Zone = t.Zone
	}
	for _, v := range t.Views {
		if !slices.Contains(c.report.Servers, v.Server) && len(c.report.Servers) < maxServers {
			c.report.Servers = append(c.report.Servers, v.Server)
		}
	}
	for _, s := range t.Failures {
		if !slices.Contains(c.report.Failures, s) && len(c.report.Failures) < maxServers {
			c.report.Failures = append(c.report.Failures, s)
		}
	}
}

const maxServers = 8

// questionFor is what a receiver asks at a record's name.
func questionFor(r state.CustomerRecord) zone.Question {
	q := zone.Question{Name: r.Owner, Type: zone.TypeTXT}
	switch r.Purpose {
	case state.PurposeDelegation:
		q.Type = zone.TypeNS
	case state.PurposeBounce:
		q.Type = zone.TypeMX
	case state.PurposeTracking:
		q.Type = zone.TypeA
	}
	return q
}

// proven says whether the customer's DNS shows that the domain's tenant may use the name.
func (c *checker) proven() bool {
	return slices.ContainsFunc(c.report.Records, func(r Record) bool { return r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership })
}

// denial asks for how long receivers may not see a key's record that was not there before.
func (c *checker) denial(ctx context.Context) (err error) {
	for _, r := range c.report.Records {
		key := r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM
		if !key || r.Observed.Status != state.StatusFound || c.d.Observation(r.CustomerRecord).Status == state.StatusFound {
			continue
		}
		apex := c.traces[questionFor(r.CustomerRecord)].Zone
		if c.report.denied, err = c.ask.NSECDenialTTL(ctx, c.party(), apex, r.Owner); err != nil {
			return fmt.Errorf("asking whether caches deny new names of %s: %w", apex.Host(), err)
		}
		return nil
	}
	return nil
}

// veto asks a validating resolver about one record that was found. Where the zone's DS record is
// stale, receivers that validate see none of its records, although the customer's servers answer well.
func (c *checker) veto(ctx context.Context) error {
	at := slices.IndexFunc(c.report.Records, func(r Record) bool {
		return r.Observed.Status == state.StatusFound && (r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation)
	})
	if at < 0 {
		return nil
	}
	r := &c.report.Records[at]
	q := questionFor(r.CustomerRecord)
	switch { // what lies behind the record is ours, and no fault of the customer's
	case r.Purpose == state.PurposeDelegation:
		q.Type = zone.TypeDS
	case r.Observed.TXTKeyID == 0:
		q.Type = zone.TypeCNAME
	}
	bogus, err := c.ask.IsBogus(ctx, q)
	if err != nil && r.Purpose == state.PurposeDelegation {
		return nil // no resolver is needed to see that it is there
	}
	if err != nil || !bogus {
		return err
	}
	for i := range c.report.Records {
		if r := &c.report.Records[i]; r.Observed.Status == state.StatusFound {
			r.Observed.Status, r.found.mistake = state.StatusWrong, mistakeBogus
		}
	}
	return nil
}
