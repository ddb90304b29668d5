package dnscheck

import (
	"context"
	"errors"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// lookup returns the records that a receiver gets for q from one server. For names in the platform
// zones it returns only TXT records, which it reads from the state.
func (c *checker) lookup(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
	name := q.Name
	if !c.isPlatformName(name) {
		if err := c.trace(ctx, 1, q); err != nil {
			return nil, err
		}
		t := c.traces[q]
		t.Views = t.Views[c.viewIndex%max(1, len(t.Views)):]
		if len(t.Views) == 0 || t.Views[0].Outcome != dnsprobe.OutcomeOwnZone {
			return recordsInTrace(q, t)
		}
		name = t.Views[0].FinalName(q.Name)
	}
	if q.Type != dnsdata.TypeTXT {
		return nil, nil
	}
	return c.platformTXTRecords(name), nil
}

// recordsInTrace returns the records in the first view of t, or an error if q was not resolved.
func recordsInTrace(q zone.Question, t dnsprobe.Trace) ([]dnsprobe.RR, error) {
	if len(t.Views) == 0 || t.Views[0].Outcome == dnsprobe.OutcomeUnknown {
		return nil, errors.New("no name server answered for " + q.Name.Host())
	}
	return t.Views[0].Records, nil
}

// platformTXTRecords returns the TXT records that authd serves at n in a platform zone. Of the
// pools' SPF records, it knows only those of the domain's pool.
func (c *checker) platformTXTRecords(n dnsdata.Name) []dnsprobe.RR {
	if records := c.operatorTXTRecords(n); len(records) > 0 {
		return records
	}
	if d, ok := c.st.DomainOfTarget(n); ok {
		if text, ok := d.Answers.LookupTXT(n); ok {
			return txtRRset(text)
		}
	}
	cfg := c.st.PlatformConfig()
	switch shared, _ := cfg.SharedDMARCPolicy(); {
	case n == shared:
		return txtRRset("v=DMARC1; p=none") // the generated policy, without its report address
	case shared != "" && n.Parent().FirstLabel() == platform.DMARCSubtreeLabel:
		return c.platformTXTRecords(shared)
	case n == c.domain.Targets.Bounce.Name:
		n, _ = cfg.SPFIncludeName(c.domain.Pool)
	}
	if pool, ok := c.pool(); ok {
		return txtRecordsAt(pool.Answers().Includes(), n)
	}
	return nil
}

// txtRRset returns a single TXT record with the given text.
func txtRRset(text string) []dnsprobe.RR {
	return []dnsprobe.RR{{Type: dnsdata.TypeTXT, TXTStrings: []string{text}}}
}

// joinTXTRecords returns the concatenated strings of each TXT record.
func joinTXTRecords(records []dnsprobe.RR) (texts []string) {
	for _, r := range records {
		texts = append(texts, strings.Join(r.TXTStrings, ""))
	}
	return texts
}

// views returns the servers' answers to an earlier query.
func (c *checker) views(n dnsdata.Name, t dnsdata.Type) []dnsprobe.ServerView {
	return c.traces[zone.Question{Name: n, Type: t}].Views
}

// hasOutcome reports whether any server's answer to an earlier query had the outcome o.
func (c *checker) hasOutcome(q zone.Question, o dnsprobe.Outcome) bool {
	return slices.ContainsFunc(c.traces[q].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == o })
}

// atOwner returns v without what follows its first alias.
func atOwner(v dnsprobe.ServerView) dnsprobe.ServerView {
	if len(v.Aliases) > 0 {
		v.Aliases, v.Records = v.Aliases[:1], nil
	}
	return v
}

// pool returns the pool of the domain.
func (c *checker) pool() (*platform.Pool, bool) { return c.st.PlatformConfig().Pool(c.domain.Pool) }
