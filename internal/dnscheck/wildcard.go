package dnscheck

import (
	"context"
	"slices"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// findDomainKeyWildcard sets p.Wildcard to the records at *._domainkey.
func (c *checker) findDomainKeyWildcard(ctx context.Context, p *PreflightResult) error {
	owner := parseNameOrEmpty("*._domainkey." + c.domain.Name.Host())
	if owner == "" {
		return nil
	}
	text := zone.Question{Name: owner, Type: zone.TypeTXT}
	if err := c.trace(ctx, 1, text); err != nil {
		return err
	}
	noData := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNoData }
	if slices.ContainsFunc(c.traces[text].Views, noData) {
		if err := c.trace(ctx, 1, conflictQuestions(owner)...); err != nil {
			return err
		}
	}
	if records := c.recordsAt(owner); len(records) > 0 && !c.inheritsWildcard(ctx, owner) {
		p.Wildcard = records
	}
	return nil
}

// inheritsWildcard reports whether the answers for owner, which is *._domainkey, come from a
// wildcard higher up, so that owner itself is free. If *._domainkey exists, so does _domainkey, and
// a higher wildcard no longer answers for either name (RFC 4592, section 2.2.2).
func (c *checker) inheritsWildcard(ctx context.Context, owner zone.Name) bool {
	var questions []zone.Question
	for _, q := range conflictQuestions(owner) {
		if _, done := c.traces[q]; done {
			questions = append(questions, zone.Question{Name: owner.Parent(), Type: q.Type})
		}
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return false
	}
	return slices.Equal(c.recordsAt(owner), c.recordsAt(owner.Parent()))
}

// conflictQuestions returns the questions for records that cannot share name with a CNAME.
func conflictQuestions(name zone.Name) []zone.Question {
	var questions []zone.Question
	for _, t := range conflictingRRTypes {
		questions = append(questions, zone.Question{Name: name, Type: t})
	}
	return questions
}

// recordsAt describes the records that earlier queries found at name. It does not follow aliases.
func (c *checker) recordsAt(name zone.Name) []string {
	var records []string
	for _, q := range conflictQuestions(name) {
		for _, v := range c.traces[q].Views {
			if len(v.Aliases) > 0 {
				v = dnsprobe.ServerView{Aliases: v.Aliases[:1]}
			}
			if text := describeView(v); text != "" && !slices.Contains(records, text) {
				records = append(records, text)
			}
		}
	}
	return records
}
