package health

import (
	"encoding/binary"
	"errors"
	"slices"
)

// AppendEncoded appends the encoding of h to b. That of a healthy domain takes about ten bytes.
func (h *Health) AppendEncoded(b []byte) []byte {
	c := codec{out: b}
	h.code(&c)
	return c.out
}

// Decode decodes the output of [Health.AppendEncoded] at the start of s, and returns the rest of s.
// The result aliases s.
func Decode(s string) (h Health, rest string, err error) {
	c := codec{decoding: true, in: s}
	h.code(&c)
	if c.failed {
		return Health{}, "", errors.New("decode health: malformed data")
	}
	return h, c.in, nil
}

const maxTime = 1 << 62

// code encodes or decodes h.
func (h *Health) code(c *codec) {
	hasDetails := len(h.facts)+len(h.tips)+len(h.problems)+len(h.provider) > 0
	// The fifth and sixth flags are unused.
	c.flags(&h.hasProof, &h.blind, &hasDetails, &h.hasRegressed, new(bool), new(bool), &h.isSuspended)
	codeNumber(c, &h.good, 1<<numSubjects-1)
	codeNumber(c, &h.changedAt, maxTime)
	if !hasDetails {
		return
	}
	c.string(&h.provider)
	for i := range codeLen(c, &h.facts) {
		f := &h.facts[i]
		codeNumber(c, &f.Subject, numSubjects-1)
		codeNumber(c, &f.Result, Bad)
		c.flags(&f.unconfirmed, &f.assumed, &f.excused)
		c.advice(&f.Advice)
		codeNumber(c, &f.CopyOf, 1<<64-1)
		codeNumber(c, &f.TTL, 1<<32-1)
		codeNumber(c, &f.since, maxTime)
		codeNumber(c, &f.failureCachedUntil, maxTime)
		codeNumber(c, &f.noNewKeyUntil, maxTime)
	}
	for i := range codeLen(c, &h.tips) {
		c.advice(&h.tips[i])
	}
	for i := range codeLen(c, (*[]Problem)(&h.problems)) {
		p := &h.problems[i]
		c.advice(&p.Advice)
		codeNumber(c, &p.Subject, numSubjects-1)
		codeNumber(c, &p.Severity, Blocking)
		codeNumber(c, &p.Responsible, Customer)
		codeNumber(c, &p.Until, maxTime)
	}
}

// A codec writes the values that it is given, or reads into them, so that one list of fields serves
// both directions.
type codec struct {
	decoding bool
	failed   bool
	out      []byte
	in       string
	seen     []Advice
}

func codeNumber[T ~uint8 | ~uint32 | ~uint64 | ~int64 | ~int](c *codec, v *T, limit T) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
		return
	}
	n, size := binary.Uvarint([]byte(c.in[:min(len(c.in), binary.MaxVarintLen64)]))
	if size <= 0 || n > uint64(limit) {
		c.failed, c.in = true, ""
		return
	}
	*v, c.in = T(n), c.in[size:]
}

// codeLen encodes the length of *list, or decodes it and allocates the slice. It returns the
// length.
func codeLen[T any](c *codec, list *[]T) int {
	n := len(*list)
	codeNumber(c, &n, min(len(c.in), maxObservationSize))
	if c.decoding && n > 0 {
		*list = make([]T, n)
	}
	return n
}

func (c *codec) flags(list ...*bool) {
	var bits uint8
	for i, flag := range list {
		if *flag {
			bits |= 1 << i
		}
	}
	codeNumber(c, &bits, 1<<len(list)-1)
	if c.decoding {
		for i, flag := range list {
			*flag = bits&(1<<i) != 0
		}
	}
}

func (c *codec) string(s *string) {
	n := len(*s)
	codeNumber(c, &n, len(c.in))
	switch {
	case !c.decoding:
		c.out = append(c.out, *s...)
	case n > len(c.in):
		c.failed, c.in = true, ""
	default:
		*s, c.in = c.in[:n], c.in[n:]
	}
}

// advice stores repeated advice as a reference, because most problems repeat a finding or a tip.
func (c *codec) advice(a *Advice) {
	ref := slices.Index(c.seen, *a) + 1
	codeNumber(c, &ref, len(c.seen))
	switch {
	case ref == 0:
		c.string(&a.Code)
		c.string((*string)(&a.Args))
		c.string(&a.Observed)
		c.seen = append(c.seen, *a)
	case c.decoding:
		*a = c.seen[ref-1]
	}
}
