package dnscheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"blitiri.com.ar/go/spf"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// A Prober queries customers' DNS. It is implemented by [dnsprobe.Prober].
type Prober interface {
	Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error)
	ZoneCuts(ctx context.Context, requester dnsprobe.Requester, name, ancestor zone.Name) ([]zone.Name, error)
	IsBogus(ctx context.Context, q zone.Question) (bool, error)
	NSECDenialTTL(ctx context.Context, requester dnsprobe.Requester, apex, name zone.Name) (time.Duration, error)
}

// A Record is a record that the customer must publish, together with the result of checking it.
type Record struct {
	state.CustomerRecord
	// Observed is the observation to store with the domain. Its Since field is not set.
	Observed state.ObservedRecord
	// Answer describes the records that are currently at the name. It is empty if there are none.
	Answer string
	// Advice tells the customer what to do, and is zero if nothing is needed. Fix is the kind of
	// change that it asks for.
	Advice i18n.Message
	Fix    FixKind
	// BlockedBySibling is set if the record is published, but another record at the same name keeps
	// it from counting as found. That record carries the advice.
	BlockedBySibling bool

	verdict    recordVerdict
	whereToAdd RecordLocation // where to add the record, if it is missing or wrong
}

// Status returns the status to show to the customer.
func (r *Record) Status() state.RecordStatus {
	if r.BlockedBySibling {
		return state.StatusFound
	}
	return r.Observed.Status
}

// A FixKind is the kind of change that the customer must make to a record. The API uses the same
// values.
type FixKind string

// These are the values of [FixKind]. It is empty if there is nothing that the customer can change.
const (
	FixAdd   FixKind = "add"         // the record is missing
	FixName  FixKind = "change_name" // the record is at the wrong name
	FixValue FixKind = "change_value"
	FixType  FixKind = "change_type"
	FixWait  FixKind = "wait"  // some name servers do not serve the record yet
	FixOther FixKind = "other" // other records conflict with it
)

// A Report is the result of one DNS check.
type Report struct {
	Domain *state.Domain
	// Zone is the zone in which the customer adds records, or "" if that is unknown.
	Zone     zone.Name
	Servers  []string // servers that answered, as "name/address"
	Failures []string // unresponsive servers and unanswered queries, with reasons
	Records  []Record
	// HighestSignableName is the highest name that the customer's DNS authorizes the domain to sign
	// for. It is empty if this check could not determine it.
	HighestSignableName zone.Name
	// PointsToOtherTenant is set if all records that could prove ownership point to a domain of
	// another tenant.
	PointsToOtherTenant bool
	// InternalView is set if the check failed because this node's resolvers have a private version
	// of the customer's zone. The public name servers answer.
	InternalView bool
	// Notes describe problems with other records in the customer's DNS.
	Notes []i18n.Message

	unalignedFrom    *state.FromDomainSet // nil if this check could not determine it
	misconfiguration state.Misconfiguration
	// nsecDenialTTL is how long cached NSEC records may hide the records that this check found for
	// the first time. Zero means that they do not.
	nsecDenialTTL time.Duration
}

// ErrNoResponse means that a check has no result because none of the customer's name servers
// answered.
var ErrNoResponse = errors.New("none of the customer's name servers answered")

// Command returns the command that records the report in the state.
func (r *Report) Command() state.RecordDNSCheck {
	c := state.RecordDNSCheck{ID: r.Domain.ID, Records: make([]state.ObservedRecord, r.Domain.NumRecordsToCheck()), Servers: r.Servers, PointsToOtherTenant: r.PointsToOtherTenant}
	for _, rec := range r.Records {
		// The NS records of a delegation share one observation, which counts as found if any of
		// them is.
		if i := rec.CustomerRecord.ObservedIndex; i >= 0 && i < len(c.Records) && c.Records[i].Status != state.StatusFound {
			c.Records[i] = rec.Observed
		}
	}
	if r.Domain.Mode == zone.ModeDelegated && c.Records[0].Status == state.StatusFound && !r.Complete() {
		c.Records[0].Partial = true
	}
	if r.HighestSignableName != "" {
		c.SigningScopeLabelCount = uint8(r.HighestSignableName.NumLabels())
	}
	if r.Zone != r.Domain.CustomerZoneApex() {
		c.ZoneApexLabelCount = uint8(r.Zone.NumLabels())
	}
	if r.unalignedFrom != nil && *r.unalignedFrom != r.Domain.UnalignedFrom {
		c.UnalignedFrom = r.unalignedFrom
	}
	c.Misconfiguration = r.misconfiguration
	c.AggressiveNSECTTL = uint32(r.nsecDenialTTL / time.Second)
	return c
}

// detectMisconfiguration determines whether the customer must correct an existing record, as
// opposed to adding one or waiting.
func (r *Report) detectMisconfiguration() state.Misconfiguration {
	for i := range r.Records {
		switch r.Records[i].Fix {
		case FixName, FixValue, FixType, FixOther:
			return state.MisconfigurationFound
		}
	}
	return state.MisconfigurationNone
}

// Complete reports whether every required record was found.
func (r *Report) Complete() bool {
	return !slices.ContainsFunc(r.Records, func(rec Record) bool { return rec.Observed.Status != state.StatusFound })
}

// A checker holds the state of one running DNS check.
type checker struct {
	prober        Prober
	st            state.State
	domain        *state.Domain
	platformZones []zone.Name
	traces        map[zone.Question]dnsprobe.Trace
	report        *Report
	bounceSPF     spf.Result // for a bounce host that has MX records instead of an alias
}

func newChecker(prober Prober, st state.State, d *state.Domain) *checker {
	c := &checker{prober: prober, st: st, domain: d, traces: map[zone.Question]dnsprobe.Trace{}, report: &Report{Domain: d}}
	for p := range st.PlatformConfig().AllZones() {
		c.platformZones = append(c.platformZones, p.Apex)
	}
	return c
}

// CheckQuick queries one of the customer's name servers and reports whether the records still match
// the stored observations. Most checks end here, which keeps a million domains cheap to monitor. It
// returns an error if no server or resolver answers.
func CheckQuick(ctx context.Context, prober Prober, st state.State, d *state.Domain) (unchanged bool, err error) {
	if d.IsVerifiedByImportOnly() { // its state must be confirmed by a full check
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
		if i >= len(d.Observed) || d.Observed[i].Partial || r.Status == state.StatusUnknown || r.Status != d.Observed[i].Status || r.TXTKeyID != d.Observed[i].TXTKeyID || r.TXTKeyChecksum != d.Observed[i].TXTKeyChecksum || r.ProvesOwnership != d.Observed[i].ProvesOwnership {
			return false, nil
		}
	}
	c.findAlignment(ctx)
	return result.ZoneApexLabelCount == 0 && c.report.Command().UnalignedFrom == nil, nil
}

// CheckFull checks all of a domain's records at all of the customer's name servers, and diagnoses
// any misconfiguration. If no server answers, the error wraps [ErrNoResponse]. The report is
// non-nil even on error.
func CheckFull(ctx context.Context, prober Prober, st state.State, d *state.Domain) (*Report, error) {
	return newChecker(prober, st, d).runFullCheck(ctx)
}

// runFullCheck implements [CheckFull].
func (c *checker) runFullCheck(ctx context.Context) (*Report, error) {
	if err := c.checkRecords(ctx, 0); err != nil {
		err = cmp.Or(c.detectInternalView(ctx, questionFor(c.domain.CustomerRecords()[0])), err)
		c.detectReplacedNameServers(ctx)
		for i := range c.report.Records {
			r := &c.report.Records[i]
			r.Fix, r.Advice = c.nonDestructiveAdvice(r)
		}
		return c.report, err
	}
	if err := c.checkDNSSEC(ctx); err != nil {
		c.report.Failures = append(c.report.Failures, "this node's resolvers could not validate the zone's DNSSEC signatures")
	}
	if err := c.checkNSECDenial(ctx); err != nil {
		return c.report, err
	}
	if c.hasOwnershipProof() {
		c.findHighestSignableName(ctx)
	}
	c.findAlignment(ctx)
	c.diagnose(ctx)
	c.report.misconfiguration = c.report.detectMisconfiguration()
	c.noteTestingKeys()
	c.noteLostWildcard(ctx)
	c.checkMailRecords(ctx)
	return c.report, nil
}

// checkRecords queries and classifies the required records. It needs answers from the given number
// of servers per zone, or from all of them if servers is 0.
func (c *checker) checkRecords(ctx context.Context, servers int) error {
	required := c.domain.CustomerRecords()
	var questions []zone.Question
	for _, r := range required {
		if q := questionFor(r); !slices.Contains(questions, q) {
			questions = append(questions, q)
		}
	}
	if c.domain.Mode == zone.ModeDelegated {
		questions = append(questions, zone.Question{Name: c.domain.Name, Type: zone.TypeDS})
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
	c.markFlattenedEmptySlots()
	c.report.PointsToOtherTenant = c.pointsToOtherTenant()
	if len(c.report.Servers) == 0 {
		return fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	return nil
}

// queryBounceSPF evaluates the SPF record of the bounce host if the customer published MX records
// there instead of an alias. With an alias, receivers get the pool's SPF record.
func (c *checker) queryBounceSPF(ctx context.Context, servers int, required []state.CustomerRecord) error {
	for _, r := range required {
		hasRecords := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }
		if r.Purpose == state.PurposeBounce && slices.ContainsFunc(c.traces[questionFor(r)].Views, hasRecords) {
			if err := c.trace(ctx, servers, zone.Question{Name: r.Owner, Type: zone.TypeTXT}); err != nil {
				return err
			}
			c.bounceSPF = c.evaluatePoolSPF(ctx, r.Owner)
		}
	}
	return nil
}

func (c *checker) hasSPF(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeTXT}].Views, func(v dnsprobe.ServerView) bool { return slices.ContainsFunc(joinTXTRecords(v.Records), zone.IsSPF) })
}

// queryTrackingHost queries the addresses of the pool's external tracking host, such as a CDN, if
// the customer published addresses instead of an alias.
func (c *checker) queryTrackingHost(ctx context.Context, required []state.CustomerRecord) error {
	pool, ok := c.st.PlatformConfig().Pool(c.domain.Pool)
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

// trace resolves questions at the given number of servers per zone. If servers is 0, it queries all
// of them and also detects wildcards.
func (c *checker) trace(ctx context.Context, servers int, questions ...zone.Question) error {
	return c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: servers, DetectWildcards: servers == 0})
}

// traceUnresolvedQuestions resolves those questions in r that have no result yet, and stores the
// results in c.traces.
func (c *checker) traceUnresolvedQuestions(ctx context.Context, r dnsprobe.TraceRequest) error {
	r.UnqueriedZones, r.Requester = c.platformZones, c.requester()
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
			c.addServersToReport(t)
		}
	}
	return nil
}

// requester returns the identity under which the check's queries are rate limited. The registered
// domain counts only after verification, because otherwise an attacker could claim a name and use
// up its owner's quota.
func (c *checker) requester() dnsprobe.Requester {
	p := dnsprobe.Requester{Tenant: c.domain.Tenant}
	if t, ok := c.st.Accounts().Tenant(c.domain.Tenant); ok {
		p.FairnessBucket = t.QuotaBucketKey()
	}
	if c.domain.VerifiedAt != 0 {
		p.RegisteredDomain = c.domain.PurchasedDomain
	}
	return p
}

// maxQuestionsPerTrace is the limit of [dnsprobe.Prober.Trace].
const maxQuestionsPerTrace = 32

// addServersToReport adds the zone of t, and the servers that did or did not answer, to the report.
func (c *checker) addServersToReport(t dnsprobe.Trace) {
	encloses := t.Zone != "" && c.domain.Name.In(t.Zone)
	if !encloses && !t.Question.Name.In(c.domain.Name) {
		return // a third party's zone
	}
	if encloses && c.report.Zone == "" {
		c.report.Zone = c.editableZone(t.Zone)
	}
	for _, v := range t.Views {
		if !slices.Contains(c.report.Servers, v.Server) && len(c.report.Servers) < maxReportedServers {
			c.report.Servers = append(c.report.Servers, v.Server)
		}
	}
	for _, s := range t.ServerFailures {
		if !slices.Contains(c.report.Failures, s) && len(c.report.Failures) < maxReportedServers {
			c.report.Failures = append(c.report.Failures, s)
		}
	}
}

const maxReportedServers = 8

// questionFor returns the question that a mail receiver would ask at the record's name.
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

// hasOwnershipProof reports whether this check found a record that proves that the tenant may use
// the name.
func (c *checker) hasOwnershipProof() bool {
	return slices.ContainsFunc(c.report.Records, func(r Record) bool { return r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership })
}

// checkNSECDenial determines how long cached NSEC records may hide a newly found key or delegation
// from receivers.
func (c *checker) checkNSECDenial(ctx context.Context) (err error) {
	for _, r := range c.report.Records {
		isKey := r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM
		if !isKey || r.Observed.Status != state.StatusFound || c.domain.Observation(r.CustomerRecord).Status == state.StatusFound {
			continue
		}
		apex := c.traces[questionFor(r.CustomerRecord)].Zone
		if c.report.nsecDenialTTL, err = c.prober.NSECDenialTTL(ctx, c.requester(), apex, r.Owner); err != nil {
			return fmt.Errorf("check NSEC records of %s: %w", apex.Host(), err)
		}
		return nil
	}
	return nil
}

// checkDNSSEC validates the found records at a resolver, and marks those that are bogus as wrong.
// A stale DS record affects the whole zone, but one signature or a wildcard can also fail alone.
func (c *checker) checkDNSSEC(ctx context.Context) error {
	results := map[zone.Question]bool{}
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if r.Observed.Status != state.StatusFound {
			continue
		}
		for _, q := range c.questionsToValidate(r) {
			bogus, done := results[q]
			if !done {
				var err error
				bogus, err = c.prober.IsBogus(ctx, q)
				if err != nil && r.Purpose != state.PurposeDelegation { // a delegation can be confirmed without a resolver
					return err
				}
				results[q] = bogus
			}
			if bogus {
				r.Observed.Status = state.StatusWrong
				r.verdict.misconfig = misconfigBogusDNSSEC
				break
			}
		}
	}
	return nil
}

// questionsToValidate returns a question for each RRset outside the platform zones that a receiver
// needs in order to resolve r.
func (c *checker) questionsToValidate(r *Record) []zone.Question {
	if r.Purpose == state.PurposeDelegation {
		return []zone.Question{{Name: r.Owner, Type: zone.TypeDS}}
	}
	questions := c.questionsAlongAliases(questionFor(r.CustomerRecord))
	if n := len(questions); n > 0 && questions[n-1].Type == zone.TypeMX { // a bounce host also has SPF
		questions = append(questions, zone.Question{Name: questions[n-1].Name, Type: zone.TypeTXT})
	}
	return questions
}

// questionsAlongAliases returns a question for each RRset outside the platform zones that an earlier
// query for q visited.
func (c *checker) questionsAlongAliases(q zone.Question) (questions []zone.Question) {
	v, _ := c.firstServerAnswer(q.Name, q.Type)
	for _, target := range v.Aliases {
		questions = append(questions, zone.Question{Name: q.Name, Type: zone.TypeCNAME})
		q.Name = target
	}
	if v.Outcome == dnsprobe.OutcomeOwnZone {
		return questions
	}
	return append(questions, q)
}
