package zone

import (
	"context"
	"fmt"
	"slices"

	"github.com/miekg/dns"
)

// PropagationCheck checks whether a server answers questions as this node's tree does. Names may
// change during the check, and the server may be ahead or behind. So a question has passed when
// the server gave any answer that the tree has also given since the first check. A server that
// stands still at an older state never passes. Serials of SOA records are ignored, because
// unrelated changes raise them.
type PropagationCheck struct {
	client *Client
	server string
	open   []checkedQuestion // not seen yet
}

// mirror answers as a server of the tree would.
type mirror struct {
	responder *Responder
	buffer    []byte
}

type checkedQuestion struct {
	question     Question
	ours, theirs []string // answers, in a form that can be compared
}

// Check begins to watch a server.
func (a *Client) NewPropagationCheck(server string, questions []Question) *PropagationCheck {
	s := &PropagationCheck{client: a, server: server}
	for _, q := range questions {
		s.open = append(s.open, checkedQuestion{question: q})
	}
	return s
}

// Ask asks the questions that have not passed yet. why says what is wrong with an answer; it is
// empty when all have passed. An error means that the server could not be asked.
func (s *PropagationCheck) Poll(ctx context.Context) (why string, err error) {
	if len(s.open) == 0 {
		return "", nil
	}
	questions := make([]Question, len(s.open))
	for i, o := range s.open {
		questions[i] = o.question
	}
	replies, err := s.client.Query(ctx, s.server, questions)
	if err != nil {
		return "", err
	}
	m := s.client.mirrors.Get().(*mirror)
	defer s.client.mirrors.Put(m)
	var still []checkedQuestion
	for i, o := range s.open {
		own, err := m.answer(o.question)
		if err != nil {
			return "", err
		}
		if string(own) == string(replies[i]) {
			continue
		}
		theirs, summary, err := plainly(replies[i])
		if err != nil {
			return "", fmt.Errorf("reading what %s answers: %w", s.server, err)
		}
		ours, _, err := plainly(own)
		if err != nil {
			return "", err
		}
		o.ours, o.theirs = keepDistinct(o.ours, ours), keepDistinct(o.theirs, theirs)
		if slices.Contains(o.theirs, ours) || slices.Contains(o.ours, theirs) {
			continue
		}
		if why == "" {
			why = fmt.Sprintf("%s answers otherwise to %s: %s", s.server, o.question, summary)
		}
		still = append(still, o)
	}
	s.open = still
	return why, nil
}

// maxSeen bounds the answers to one question that are kept; the oldest goes.
const maxSeen = 16

func keepDistinct(list []string, answer string) []string {
	if slices.Contains(list, answer) {
		return list
	}
	if len(list) == maxSeen {
		list = list[1:]
	}
	return append(list, answer)
}

// answer is what a server of the tree answers over TCP, with ID 0; good until the next.
func (m *mirror) answer(q Question) ([]byte, error) {
	wire, err := q.message(0)
	if err != nil {
		return nil, err
	}
	return m.responder.Reply(m.buffer[:0], wire, true), nil
}

// plainly gives a reply without the serials of SOA records, and a summary of it.
func plainly(reply []byte) (text, summary string, err error) {
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		return "", "", err
	}
	for _, section := range [][]dns.RR{m.Answer, m.Ns, m.Extra} {
		for _, rr := range section {
			if soa, ok := rr.(*dns.SOA); ok {
				soa.Serial = 0
			}
		}
	}
	summary = dns.RcodeToString[m.Rcode]
	if m.Rcode == dns.RcodeSuccess {
		summary = fmt.Sprintf("%d records", len(m.Answer))
	}
	return m.String(), summary, nil
}
