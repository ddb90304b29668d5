package leader

import (
	"context"
	"errors"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/api"
	"authd/cluster"
	"authd/internal/leader/checks"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/zone/dnsdata"
)

// A leaderRequest is a request from any node to the leader's jobs.
type leaderRequest struct {
	Domain  state.ID          `cbor:"1,keyasint"`
	Kind    leaderRequestKind `cbor:"2,keyasint"`
	Webhook string            `cbor:"3,keyasint,omitempty"`
}

// A leaderRequestKind selects the operation of a leaderRequest.
type leaderRequestKind uint8

const (
	requestVerify          leaderRequestKind = 1 // check the domain now
	requestDNSCheckSoon    leaderRequestKind = 2 // check the domain soon
	requestWebhookAttempts leaderRequestKind = 3 // get a webhook's recent deliveries
	requestSecondaryStates leaderRequestKind = 4 // get the secondaries' serials
	requestLastDNSCheck    leaderRequestKind = 5 // get the time of the domain's last check
)

// HandleLeaderCall implements [cluster.LeaderJobs]. It serves a request from another node.
func (l *Leader) HandleLeaderCall(ctx context.Context, body []byte) (any, error) {
	var req leaderRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	t := l.term.Load()
	if t == nil {
		return nil, errors.New("this node is not the leader")
	}
	if req.Kind == requestVerify {
		return t.dnsChecker.Verify(ctx, req.Domain), nil
	}
	return t.handleRequest(req), nil
}

// handleRequest serves a request from another node or from the local API server.
func (t *term) handleRequest(req leaderRequest) any {
	switch req.Kind {
	case requestDNSCheckSoon:
		t.dnsChecker.CheckSoon(req.Domain)
		return struct{}{}
	case requestLastDNSCheck:
		return t.dnsChecker.LastSeen(req.Domain)
	case requestWebhookAttempts:
		return t.webhooks.RecentAttempts(req.Webhook)
	case requestSecondaryStates:
		return t.secondaries.ListStates()
	}
	return nil
}

// leaderCallTimeout limits a request that the leader answers from its memory.
const leaderCallTimeout = time.Second

// callLeader sends req to the leader, which may be this node, and returns the reply. If no leader
// answers, ok is false.
func callLeader[T any](ctx context.Context, l *Leader, req leaderRequest) (reply T, ok bool) {
	if t := l.term.Load(); t != nil {
		reply, ok = t.handleRequest(req).(T)
		return reply, ok
	}
	ctx, cancel := context.WithTimeout(ctx, leaderCallTimeout)
	defer cancel()
	ok = l.cfg.Node.CallLeader(ctx, req, &reply)
	return reply, ok
}

// HandleHelperCall implements [cluster.LeaderJobs]. If the leader cannot resolve a platform zone,
// its own network may be at fault, so it asks another node to try. This method serves that request,
// and replies whether the zone's servers answered this node.
func (l *Leader) HandleHelperCall(ctx context.Context, body []byte) (any, error) {
	var name string
	if err := cbor.Unmarshal(body, &name); err != nil {
		return nil, err
	}
	apex, err := dnsdata.ParseName(name)
	if err != nil {
		return nil, err
	}
	return l.CheckParent(ctx, apex).WasAnswered(), nil
}

// LastDNSCheck returns the Unix time at which the leader last checked the DNS of a domain and got
// answers. It returns 0 if no leader answers, or if the leader has made no such check during its
// term.
func (l *Leader) LastDNSCheck(ctx context.Context, id state.ID) int64 {
	at, _ := callLeader[int64](ctx, l, leaderRequest{Domain: id, Kind: requestLastDNSCheck})
	return at
}

// CheckDNSSoon asks the leader to schedule a full check of a domain, a minute after its last one. It
// does nothing if there is no leader.
func (l *Leader) CheckDNSSoon(ctx context.Context, id state.ID) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: id, Kind: requestDNSCheckSoon})
}

// VerifyDomain has the leader check a domain's DNS and commit the result, which needs no second
// check to confirm it. It returns once this node has applied the result, with the number of queries
// that the check is known to have sent. If ctx ends first, the check continues. The error is
// [cluster.ErrNoLeader] if no leader answers. For a pending domain of a suspended tenant,
// VerifyDomain succeeds without a check.
func (l *Leader) VerifyDomain(ctx context.Context, id state.ID) (queries int, err error) {
	ctx, cancel := context.WithTimeout(ctx, checks.VerifyTimeout+leaderCallTimeout)
	defer cancel()
	var reply checks.VerifyReply
	if t := l.term.Load(); t != nil {
		reply = t.dnsChecker.Verify(ctx, id)
	} else if !l.cfg.Node.CallLeader(ctx, leaderRequest{Domain: id, Kind: requestVerify}, &reply) {
		return 0, cluster.ErrNoLeader
	}
	if reply.Error != "" {
		return reply.Queries, errors.New(reply.Error)
	}
	return reply.Queries, l.cfg.Node.WaitApplied(ctx, reply.Index)
}

// RecentWebhookAttempts asks the leader for the last delivery attempts of a webhook, newest first.
// It returns false if no leader answers.
func (l *Leader) RecentWebhookAttempts(ctx context.Context, id string) ([]api.WebhookAttempt, bool) {
	return callLeader[[]api.WebhookAttempt](ctx, l, leaderRequest{Webhook: id, Kind: requestWebhookAttempts})
}

// ListSecondaryStates asks the leader for the state of all secondaries. If no leader answers, ok is
// false.
func (l *Leader) ListSecondaryStates(ctx context.Context) (list []nameservers.SecondaryState, ok bool) {
	return callLeader[[]nameservers.SecondaryState](ctx, l, leaderRequest{Kind: requestSecondaryStates})
}
