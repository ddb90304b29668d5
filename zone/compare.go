package zone

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// comparePart is how many questions Compare sends at once: servers that others run take fewer than ours.
const comparePart = 100

// Difference is a question that two servers answer differently.
type Difference struct {
	Index    int // in the list of questions
	Old, New string
}

// Nothing is the answer in a Difference if there are no such records.
const NoRecords = "nothing"

// Compare asks two servers the same questions, and lists where their records differ. TTLs, the order
// of records, and where a text is cut do not count.
func (a *Client) Compare(ctx context.Context, old, new string, questions []Question) ([]Difference, error) {
	var list []Difference
	for at := 0; at < len(questions); at += comparePart {
		part := questions[at:min(at+comparePart, len(questions))]
		var answers [2][]string
		for i, server := range []string{old, new} {
			replies, err := a.Query(ctx, server, part)
			if err != nil {
				return list, err
			}
			for n, reply := range replies {
				text, err := recordsIn(reply, part[n].Type)
				if err != nil {
					return list, fmt.Errorf("reading what %s answers to %s: %w", server, part[n], err)
				}
				answers[i] = append(answers[i], text)
			}
		}
		for n := range part {
			if answers[0][n] != answers[1][n] {
				list = append(list, Difference{Index: at + n, Old: answers[0][n], New: answers[1][n]})
			}
		}
	}
	return list, nil
}

// recordsIn are the records of a type in a reply, or why there are none.
func recordsIn(reply []byte, t Type) (string, error) {
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		return "", err
	}
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return dns.RcodeToString[m.Rcode], nil
	}
	var records []string
	alias := ""
	for _, rr := range m.Answer {
		switch rr := rr.(type) {
		case *dns.CNAME:
			alias = "alias of " + strings.ToLower(rr.Target)
		case *dns.TXT:
			records = append(records, strings.Join(rr.Txt, ""))
		default:
			if rr.Header().Rrtype == uint16(t) {
				records = append(records, strings.ToLower(strings.TrimPrefix(rr.String(), rr.Header().String())))
			}
		}
	}
	switch {
	case len(records) > 0:
		slices.Sort(records)
		return strings.Join(records, ", "), nil
	case alias != "":
		return alias, nil // into a zone that the server does not answer
	}
	return NoRecords, nil
}
