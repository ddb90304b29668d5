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
	ZoneCuts(ctx context.Context, requester dnsprobe.Requester, name, ancestor zone.Name) ([]zone.Name, error)
	IsBogus(ctx context.Context, q zone.Question) (bool, error)
	NSECDenialTTL(ctx context.Context, requester dnsprobe.Requester, apex, name zone.Name) (time.Duration, error)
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

	verdict  verdict
	location RecordLocation // of a record that is missing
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

	misconfiguration state.Misconfiguration
	// denied is for how long caches may deny the records that this check found first; 0: they don't.
	nsecDenialTTL time.Duration
}

// ErrUnasked is why nothing is known: no name server of the customer's answered.
var ErrNoResponse = errors.New("no name server of the customer's answered")

// Command is what the machine takes of a report.
func (r *Report) Command() state.RecordDNSCheck {
	c := state.RecordDNSCheck{ID: r.Domain.ID, Records: make([]state.ObservedRecord, r.Domain.ObservedCount()), Servers: r.Servers, PointsToOtherTenant: r.PointsToOtherTenant}
	for _, rec := range r.Records {
		// A delegation has several records and one place: it works if one of them does.
		if i := rec.CustomerRecord.ObservedIndex; i >= 0 && i < len(c.Records) && c.Records[i].Status != state.StatusFound {
			c.Records[i] = rec.Observed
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
	c.Misconfiguration, c.AggressiveNSECTTL = r.misconfiguration, uint32(r.nsecDenialTTL/time.Second)
	return c
}

// mistaken says whether the customer has to change something that they did.
func (r *Report) detectMisconfiguration() state.Misconfiguration {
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
	return !slices.ContainsFunc(r.Records, func(rec Record) bool { return rec.Observed.Status != state.StatusFound })
}

// checker is one DNS check under way.
type checker struct {
	prober        Prober
	st            state.State
	d             *state.Domain
	platformZones []zone.Name
	traces        map[zone.Question]dnsprobe.Trace
	report        *Report
}

func newChecker(prober Prober, st state.State, d *state.Domain) *checker {
	c := &checker{prober: prober, st: st, d: d, traces: map[zone.Question]dnsprobe.Trace{}, report: &Report{Domain: d}}
	for p := range st.PlatformConfig().AllZones() {
		c.platformZones = append(c.platformZones, p.Apex)
	}
	return c
}

// Quick asks one server of the customer's, and says whether all is as the machine has it. Most checks
// end here, so that a million domains cost little. An error: nobody answered.
func CheckQuick(ctx context.Context, prober Prober, st state.State, d *state.Domain) (unchanged bool, err error) {
	if d.IsVerifiedByImportOnly() { // its state needs proof
		return false, nil
	}
	c := newChecker(prober, st, d)
	if err := c.checkRecords(ctx, 1); err != nil {
		return false, err
	}
	if err := c.checkDNSSEC(ctx); err != nil {
		return false, err
	}
	result := c.report.Command()
	for i, r := range result.Records {
		if i >= len(d.Observed) || d.Observed[i].Partial || r.Status == state.StatusUnknown || r.Status != d.Observed[i].Status || r.TXTKeyID != d.Observed[i].TXTKeyID || r.ProvesOwnership != d.Observed[i].ProvesOwnership {
			return false, nil
		}
	}
	return result.ZoneLabels == 0, nil
}

// Full checks all of a domain's records, at all name servers of the customer's, and finds out what is
// wrong. An error wraps ErrUnasked: nothing is known.
func CheckFull(ctx context.Context, prober Prober, st state.State, d *state.Domain) (*Report, error) {
	return newChecker(prober, st, d).runFullCheck(ctx)
}

// check does one DNS check.
func (c *checker) runFullCheck(ctx context.Context) (*Report, error) {
	if err := c.checkRecords(ctx, 0); err != nil {
		c.detectReplacedNameServers(ctx)
		for i := range c.report.Records {
			r := &c.report.Records[i]
			r.Fix, r.Advice = c.safeAdvice(r)
		}
		return c.report, err
	}
	if err := c.checkDNSSEC(ctx); err != nil {
		c.report.Failures = append(c.report.Failures, "the resolvers of this node do not say whether the zone's DNSSEC signatures are right")
	}
	if err := c.checkNSECDenial(ctx); err != nil {
		return c.report, err
	}
	if c.hasOwnershipProof() {
		c.findSigningScope(ctx)
	}
	c.diagnose(ctx)
	c.report.misconfiguration = c.report.detectMisconfiguration()
	c.checkMailRecords(ctx)
	return c.report, nil
}

// records asks for the records that the customer has to add, and judges them. servers is how many of
// each zone's servers are asked; 0: all.
func (c *checker) checkRecords(ctx context.Context, servers int) error {
	required := c.d.CustomerRecords()
	var questions []zone.Question
	for _, r := range required {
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
	if err := c.queryTrackingHost(ctx, required); err != nil {
		return err
	}
	if err := c.queryBounceSPF(ctx, servers, required); err != nil {
		return err
	}
	for _, r := range required {
		c.report.Records = append(c.report.Records, c.classifyRecord(r))
	}
	c.report.PointsToOtherTenant = c.pointsToOtherTenant()
	if len(c.report.Servers) == 0 {
		return fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	return nil
}

// bounceSPF asks for the SPF record of the bounce host, if the customer's DNS has mail hosts in place of an
// alias. With an alias, receivers get ours.
func (c *checker) queryBounceSPF(ctx context.Context, servers int, required []state.CustomerRecord) error {
	for _, r := range required {
		hasRecords := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }
		if r.Purpose == state.PurposeBounce && slices.ContainsFunc(c.traces[questionFor(r)].Views, hasRecords) {
			return c.trace(ctx, servers, zone.Question{Name: r.Owner, Type: zone.TypeTXT})
		}
	}
	return nil
}

// includesOurs says whether the SPF record at a name includes that of the domain's pool. With several SPF records, receivers take none
// (RFC 7208 section 4.5).
func (c *checker) includesPoolSPF(n zone.Name) bool {
	include, ok := c.st.PlatformConfig().SPFIncludeName(c.d.Pool)
	return ok && slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.ServerView) bool {
		all := spfTerms(v.Records)
		return len(all) == 1 && slices.Contains(all[0], "include:"+include.Host())
	})
}

func (c *checker) hasSPF(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.ServerView) bool { return len(spfTerms(v.Records)) > 0 })
}

// spfTerms are the terms of each SPF record among TXT records.
func spfTerms(records []dnsprobe.RR) (all [][]string) {
	for _, rec := range records {
		if terms := strings.Fields(strings.ToLower(strings.Join(rec.Strings, ""))); len(terms) > 0 && terms[0] == "v=spf1" {
			all = append(all, terms)
		}
	}
	return all
}

// linkHost asks for the addresses of the pool's link host, if that is somebody else's, such as a CDN's, and
// the customer's DNS has addresses in place of an alias.
func (c *checker) queryTrackingHost(ctx context.Context, required []state.CustomerRecord) error {
	pool, ok := c.st.PlatformConfig().Pool(c.d.Pool)
	if !ok || pool.TrackingCNAME == "" {
		return nil
	}
	for _, r := range required {
		flattened := slices.ContainsFunc(c.traces[questionFor(r)].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords })
		if r.Purpose == state.PurposeTracking && flattened {
			return c.trace(ctx, 1, zone.Question{Name: pool.TrackingCNAME, Type: zone.TypeA})
		}
	}
	return nil
}

// trace asks questions. servers is how many of a zone's servers are asked; 0: all, and for wildcards too.
func (c *checker) trace(ctx context.Context, servers int, questions ...zone.Question) error {
	return c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: servers, DetectWildcards: servers == 0})
}

// request asks questions that were not asked before, and keeps the answers.
func (c *checker) traceNew(ctx context.Context, r dnsprobe.TraceRequest) error {
	r.OwnZones, r.Requester = c.platformZones, c.requester()
	questions := slices.DeleteFunc(r.Questions, func(q zone.Question) bool {
		_, done := c.traces[q]
		return done || q.Name == ""
	})
	for len(questions) > 0 {
		r.Questions = questions[:min(len(questions), maxQuestionsPerTrace)]
		questions = questions[len(r.Questions):]
		traces, err := c.prober.Trace(ctx, r)
		if err != nil {
			return err
		}
		for _, t := range traces {
			c.traces[t.Question] = t
			c.recordServers(t)
		}
	}
	return nil
}

// party is for whom questions are asked. What a claim says of its name counts for nothing: a stranger could take the
// turns of the customer who has it.
func (c *checker) requester() dnsprobe.Requester {
	p := dnsprobe.Requester{Tenant: c.d.Tenant}
	if t, ok := c.st.Accounts().Tenant(c.d.Tenant); ok {
		p.Bucket = t.QuotaBucket()
	}
	if c.d.VerifiedAt != 0 {
		p.RegisteredDomain = c.d.PaidDomain
	}
	return p
}

// maxQuestions is how many questions one request to internal/dnsprobe has at most.
const maxQuestionsPerTrace = 32

// noteTrace notes who answered.
func (c *checker) recordServers(t dnsprobe.Trace) {
	encloses := t.Zone != "" && c.d.Name.In(t.Zone)
	if !encloses && !t.Question.Name.In(c.d.Name) {
		return // somebody else's
	}
	if encloses && c.report.Zone == "" {
		c.report.Zone = t.Zone
	}
	for _, v := range t.Views {
		if !slices.Contains(c.report.Servers, v.Server) && len(c.report.Servers) < maxReportedServers {
			c.report.Servers = append(c.report.Servers, v.Server)
		}
	}
	for _, s := range t.Failures {
		if !slices.Contains(c.report.Failures, s) && len(c.report.Failures) < maxReportedServers {
			c.report.Failures = append(c.report.Failures, s)
		}
	}
}

const maxReportedServers = 8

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
func (c *checker) hasOwnershipProof() bool {
	return slices.ContainsFunc(c.report.Records, func(r Record) bool { return r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership })
}

// denial asks for how long receivers may not see a key's record that was not there before.
func (c *checker) checkNSECDenial(ctx context.Context) (err error) {
	for _, r := range c.report.Records {
		isKey := r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM
		if !isKey || r.Observed.Status != state.StatusFound || c.d.Observation(r.CustomerRecord).Status == state.StatusFound {
			continue
		}
		apex := c.traces[questionFor(r.CustomerRecord)].Zone
		if c.report.nsecDenialTTL, err = c.prober.NSECDenialTTL(ctx, c.requester(), apex, r.Owner); err != nil {
			return fmt.Errorf("asking whether caches deny new names of %s: %w", apex.Host(), err)
		}
		return nil
	}
	return nil
}

// veto asks a validating resolver about one record that was found. Where the zone's DS record is
// stale, receivers that validate see none of its records, although the customer's servers answer well.
func (c *checker) checkDNSSEC(ctx context.Context) error {
	index := slices.IndexFunc(c.report.Records, func(r Record) bool {
		return r.Observed.Status == state.StatusFound && (r.Purpose == state.PurposeDKIM || r.Purpose == state.PurposeDelegation)
	})
	if index < 0 {
		return nil
	}
	r := &c.report.Records[index]
	q := questionFor(r.CustomerRecord)
	switch { // what lies behind the record is ours, and no fault of the customer's
	case r.Purpose == state.PurposeDelegation:
		q.Type = zone.TypeDS
	case r.Observed.TXTKeyID == 0:
		q.Type = zone.TypeCNAME
	}
	bogus, err := c.prober.IsBogus(ctx, q)
	if err != nil && r.Purpose == state.PurposeDelegation {
		return nil // no resolver is needed to see that it is there
	}
	if err != nil || !bogus {
		return err
	}
	for i := range c.report.Records {
		if r := &c.report.Records[i]; r.Observed.Status == state.StatusFound {
			r.Observed.Status, r.verdict.misconfig = state.StatusWrong, misconfigBogusDNSSEC
		}
	}
	return nil
}
