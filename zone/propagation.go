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
	client  *Client
	server  string
	pending []checkedQuestion // not seen yet
}

// mirror answers as a server of the tree would.
type localResponder struct {
	responder *Responder
	buf       []byte
}

type checkedQuestion struct {
	question                    Question
	localAnswers, remoteAnswers []string // answers, in a form that can be compared
}

// Check begins to watch a server.
func (c *Client) NewPropagationCheck(server string, questions []Question) *PropagationCheck {
	pc := &PropagationCheck{client: c, server: server}
	for _, q := range questions {
		pc.pending = append(pc.pending, checkedQuestion{question: q})
	}
	return pc
}

// Ask asks the questions that have not passed yet. why says what is wrong with an answer; it is
// empty when all have passed. An error means that the server could not be asked.
func (pc *PropagationCheck) Poll(ctx context.Context) (mismatch string, err error) {
	if len(pc.pending) == 0 {
		return "", nil
	}
	questions := make([]Question, len(pc.pending))
	for i, cq := range pc.pending {
		questions[i] = cq.question
	}
	replies, err := pc.client.Query(ctx, pc.server, questions)
	if err != nil {
		return "", err
	}
	lr := pc.client.localResponders.Get().(*localResponder)
	defer pc.client.localResponders.Put(lr)
	var stillPending []checkedQuestion
	for i, cq := range pc.pending {
		localReply, err := lr.answer(cq.question)
		if err != nil {
			return "", err
		}
		if string(localReply) == string(replies[i]) {
			continue
		}
		remote, summary, err := normalizeReply(replies[i])
		if err != nil {
			return "", fmt.Errorf("reading what %s answers: %w", pc.server, err)
		}
		local, _, err := normalizeReply(localReply)
		if err != nil {
			return "", err
		}
		cq.localAnswers, cq.remoteAnswers = rememberAnswer(cq.localAnswers, local), rememberAnswer(cq.remoteAnswers, remote)
		if slices.Contains(cq.remoteAnswers, local) || slices.Contains(cq.localAnswers, remote) {
			continue
		}
		if mismatch == "" {
			mismatch = fmt.Sprintf("%s answers otherwise to %s: %s", pc.server, cq.question, summary)
		}
		stillPending = append(stillPending, cq)
	}
	pc.pending = stillPending
	return mismatch, nil
}

// maxSeen bounds the answers to one question that are kept; the oldest goes.
const maxRememberedAnswers = 16

func rememberAnswer(list []string, answer string) []string {
	if slices.Contains(list, answer) {
		return list
	}
	if len(list) == maxRememberedAnswers {
		list = list[1:]
	}
	return append(list, answer)
}

// answer is what a server of the tree answers over TCP, with ID 0; good until the next.
func (lr *localResponder) answer(q Question) ([]byte, error) {
	wire, err := q.packQuery(0)
	if err != nil {
		return nil, err
	}
	return lr.responder.Reply(lr.buf[:0], wire, true), nil
}

// plainly gives a reply without the serials of SOA records, and a summary of it.
func normalizeReply(reply []byte) (text, summary string, err error) {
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
