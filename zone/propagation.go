package zone

import (
	"context"
	"fmt"
	"slices"

	"github.com/miekg/dns"
)

// A PropagationCheck checks whether a server gives the same answers as the local [Index]. Records
// may change during the check, and the server may be ahead or behind. A question therefore passes
// once the server has given any answer that the local index has also given since the check began. A
// server that is stuck at an older state never passes. SOA serials are ignored, because unrelated
// changes increase them.
type PropagationCheck struct {
	client           *Client
	server           string
	pendingQuestions []propagationQuestion // questions that have not passed yet
}

type propagationQuestion struct {
	question                    Question
	localAnswers, remoteAnswers []string // as returned by normalizeReply
}

// NewPropagationCheck returns a check of server's answers to questions. It sends no queries until
// [PropagationCheck.Poll] is called.
func (c *Client) NewPropagationCheck(server string, questions []Question) *PropagationCheck {
	pc := &PropagationCheck{client: c, server: server}
	for _, q := range questions {
		pc.pendingQuestions = append(pc.pendingQuestions, propagationQuestion{question: q})
	}
	return pc
}

// A MismatchError reports that a server's answer differs from that of the local [Index].
type MismatchError struct {
	Server   string
	Question Question
	Answer   string // summary of the server's answer, such as "NXDOMAIN" or "2 records"
}

func (e *MismatchError) Error() string {
	return fmt.Sprintf("%s returned an unexpected answer for %s: %s", e.Server, e.Question, e.Answer)
}

// Poll sends the questions that have not passed yet. It returns nil once all have passed, and
// otherwise a [*MismatchError] for the first that has not. Any other error means that the server
// could not be queried.
func (pc *PropagationCheck) Poll(ctx context.Context) error {
	questions := make([]Question, len(pc.pendingQuestions))
	for i, cq := range pc.pendingQuestions {
		questions[i] = cq.question
	}
	replies, err := pc.client.Query(ctx, pc.server, questions)
	if err != nil {
		return err
	}
	responder := NewResponder(pc.client.index, "")
	var mismatch error
	var stillPending []propagationQuestion
	for i, cq := range pc.pendingQuestions {
		query, err := cq.question.packQuery(0)
		if err != nil {
			return err
		}
		localReply := responder.Reply(nil, query, true)
		if string(localReply) == string(replies[i]) {
			continue
		}
		remote, summary, err := normalizeReply(replies[i])
		if err != nil {
			return fmt.Errorf("parse reply from %s: %w", pc.server, err)
		}
		local, _, err := normalizeReply(localReply)
		if err != nil {
			return err
		}
		cq.localAnswers = rememberAnswer(cq.localAnswers, local)
		cq.remoteAnswers = rememberAnswer(cq.remoteAnswers, remote)
		if slices.Contains(cq.remoteAnswers, local) || slices.Contains(cq.localAnswers, remote) {
			continue
		}
		if mismatch == nil {
			mismatch = &MismatchError{pc.server, cq.question, summary}
		}
		stillPending = append(stillPending, cq)
	}
	pc.pendingQuestions = stillPending
	return mismatch
}

// maxRememberedAnswers limits the distinct answers that are kept per question. The oldest is
// dropped first.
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

// normalizeReply returns reply as text with all SOA serials set to zero, and a short summary of it.
func normalizeReply(reply []byte) (text, summary string, err error) {
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		return "", "", err
	}
	for _, rr := range slices.Concat(m.Answer, m.Ns) {
		if soa, ok := rr.(*dns.SOA); ok {
			soa.Serial = 0
		}
	}
	summary = dns.RcodeToString[m.Rcode]
	if m.Rcode == dns.RcodeSuccess {
		summary = fmt.Sprintf("%d records", len(m.Answer))
		if len(m.Answer) == 1 {
			summary = "1 record"
		}
	}
	return m.String(), summary, nil
}
