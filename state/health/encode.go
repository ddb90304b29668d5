package health

import (
	"slices"

	"authd/state/internal/codec"
)

// Code encodes h, or decodes into h, which must then be zero. The encoding of a healthy domain takes
// about ten bytes.
func (h *Health) Code(c *codec.Codec) {
	hasDetails := len(h.facts)+len(h.tips)+len(h.problems)+len(h.provider) > 0
	hasRegression := h.regression != regression{} // never so in storage version 4
	// The fifth and sixth flags are unused.
	c.Flags(&h.hasProof, &h.blind, &hasDetails, &h.hasRegressed, new(bool), new(bool), &h.isSuspended,
		&hasRegression)
	if hasRegression {
		codec.Number(c, &h.regression.appeared, 1<<numSubjects-1)
		codec.Number(c, &h.regression.worsened, 1<<numSubjects-1)
	}
	codec.Number(c, &h.good, 1<<numSubjects-1)
	c.Time(&h.changedAt)
	if !hasDetails {
		return
	}
	var seen adviceTable
	c.String(&h.provider)
	for i := range codec.Slice(c, &h.facts) {
		f := &h.facts[i]
		codec.Number(c, &f.Subject, numSubjects-1)
		codec.Number(c, &f.Result, Bad)
		c.Flags(&f.unconfirmed, &f.assumed, &f.excused)
		seen.code(c, &f.Advice)
		codec.Number(c, &f.CopyOf, 1<<64-1)
		c.Uint32(&f.TTL)
		c.Time(&f.since)
		c.Time((*int64)(&f.failureCachedUntil))
		c.Time((*int64)(&f.noNewKeyUntil))
	}
	for i := range codec.Slice(c, &h.tips) {
		seen.code(c, &h.tips[i])
	}
	for i := range codec.Slice(c, &h.problems) {
		p := &h.problems[i]
		seen.code(c, &p.Advice)
		codec.Number(c, &p.Subject, numSubjects-1)
		codec.Number(c, &p.Severity, Blocking)
		codec.Number(c, &p.Responsible, Customer)
		c.Time(&p.Until)
	}
}

// An adviceTable lists the distinct values of [Advice] that have been encoded or decoded so far for
// one domain. A value that occurs again is stored as its position in this list. That saves space,
// because most problems repeat the advice of a finding or a tip.
type adviceTable []Advice

func (t *adviceTable) code(c *codec.Codec, a *Advice) {
	ref := slices.Index(*t, *a) + 1
	codec.Number(c, &ref, len(*t))
	switch {
	case ref == 0:
		c.String(&a.Code)
		c.String((*string)(&a.Args))
		c.String(&a.Observed)
		*t = append(*t, *a)
	case c.Decoding():
		*a = (*t)[ref-1]
	}
}
