package zone

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// compareBatchSize is the number of queries that [Client.Compare] sends at once. Third-party
// servers accept fewer pipelined queries than authd does.
const compareBatchSize = 100

// A Difference describes a question that two servers answer differently.
type Difference struct {
	Index    int // position in the list of questions
	Old, New string
}

// NoRecords is the answer in a [Difference] for a server that has no records of the requested type.
const NoRecords = "nothing"

// Compare sends the same questions to two servers and returns those for which their records differ.
// It ignores TTLs, the order of records, and how TXT data is split into strings.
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
					return diffs, fmt.Errorf("parse reply from %s to %s: %w", server, batch[n], err)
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

// summarizeRecords returns the records of type t in reply as normalized text. If there are none, it
// returns the error RCODE, the CNAME target, or [NoRecords].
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
		return alias, nil // the target is in a zone that the server does not serve
	}
	return NoRecords, nil
}
