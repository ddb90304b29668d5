package zone

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// comparePart is how many questions Compare sends at once: servers that others run take fewer than ours.
const compareBatchSize = 100

// Difference is a question that two servers answer differently.
type Difference struct {
	Index    int // in the list of questions
	Old, New string
}

// Nothing is the answer in a Difference if there are no such records.
const NoRecords = "nothing"

// Compare asks two servers the same questions, and lists where their records differ. TTLs, the order
// of records, and where a text is cut do not count.
func (c *Client) Compare(ctx context.Context, old, new string, questions []Question) ([]Difference, error) {
	var diffs []Difference
	for start := 0; start < len(questions); start += compareBatchSize {
		batch := questions[start:min(start+compareBatchSize, len(questions))]
		var answers [2][]string
		for i, server := range []string{old, new} {
			replies, err := c.Query(ctx, server, batch)
			if err != nil {
				return diffs, err
			}
			for n, reply := range replies {
				text, err := summarizeRecords(reply, batch[n].Type)
				if err != nil {
					return diffs, fmt.Errorf("reading what %s answers to %s: %w", server, batch[n], err)
				}
				answers[i] = append(answers[i], text)
			}
		}
		for n := range batch {
			if answers[0][n] != answers[1][n] {
				diffs = append(diffs, Difference{Index: start + n, Old: answers[0][n], New: answers[1][n]})
			}
		}
	}
	return diffs, nil
}

// recordsIn are the records of a type in a reply, or why there are none.
func summarizeRecords(reply []byte, t Type) (string, error) {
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
