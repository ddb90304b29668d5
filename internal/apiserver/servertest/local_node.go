package servertest

import (
	"context"
	"crypto"
	"crypto/rand"
	"errors"
	"io"
	"math"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/checks"
	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/nodes"
	"authd/zone/dnsdata"
)

// A LocalNode is a fake node that applies commands directly to an in-memory state, without Raft. It
// implements the interfaces in [apiserver.Config]. Its fields control the results of its methods,
// and record their arguments.
type LocalNode struct {
	customerNames *state.CustomerNames // see [Env.AddDomainWithSelectors]

	NodeCondition           cluster.Condition
	NodeStats               cluster.Stats
	OmitDefaultBackupStatus bool       // Status reports only the backups in Members
	Mutex                   sync.Mutex // guards the fields below
	CurrentState            state.State
	ClusterTime             int64           // in Unix seconds
	NumGeneratedIDs         uint16          // number of IDs generated
	ProposalActors          []cluster.Actor // the actor of each proposal
	WaitedIndexes           []uint64        // the index of each WaitPropagated call

	Invited cluster.Member // the argument of the last call to Invite

	KEKs      keys.KEKStore
	keySource keys.PairSource
	prober    dnscheck.Prober
	// ProposeErr, if not nil, is returned by Propose. The commands are not applied, unless
	// ApplyDespiteProposeErr is set.
	ProposeErr             error
	UnreachableAddrs       []netip.Addr // addresses at which no name server responds
	ApplyDespiteProposeErr bool
	Lag                    time.Duration // time since this node was last caught up
	// PropagationErr is returned by WaitPropagated.
	PropagationErr error
	// OnWaitApplied, if not nil, is called when WaitApplied would block.
	OnWaitApplied func()
	// OnTryCatchUp, if not nil, is called by TryCatchUp.
	OnTryCatchUp func()
	// CommandBeforeNextProposal, if not nil, is applied once before the next proposal, as if
	// another client had sent it.
	CommandBeforeNextProposal state.Command
	// CommandAfterNextProposal, if not nil, returns a command that is applied once between the next
	// proposal and its response. It receives the ID of the domain that the proposal created or
	// changed.
	CommandAfterNextProposal func(state.ID) state.Command
	// FailKeyOpensAndSnapshots makes opening private keys and saving snapshots fail. NumKeyOpens
	// counts the keys that were opened.
	FailKeyOpensAndSnapshots bool
	NumKeyOpens              int

	Members            []cluster.MemberStatus // all nodes
	RequestedDNSChecks []state.ID             // domains passed to CheckDNSSoon
	DNSCheckedAt       int64                  // returned by LastDNSCheck
	// ParentZoneCheck is returned by CheckParent.
	ParentZoneCheck     nameservers.ParentCheck
	ParentCheckDeadline time.Time                    // deadline of the last CheckParent call
	SecondaryStates     []nameservers.SecondaryState // returned by ListSecondaryStates
	WebhookAttempts     []api.WebhookAttempt         // the delivery attempts of every webhook
	// OnPropose, if not nil, is called at the start of each proposal, without holding Mutex.
	OnPropose func()
	// DerivedKeyErr is returned by DerivedKey.
	DerivedKeyErr error
}

// StartTime is the time of a new [Env], in Unix seconds.
const StartTime = 1_800_000_000

func newLocalNode() *LocalNode {
	return &LocalNode{
		CurrentState: state.Empty(), ClusterTime: StartTime,
		KEKs: keystest.NewKEKs([32]byte{1}), keySource: keystest.NewSource(),
		ParentZoneCheck: nameservers.ParentCheck{Status: nameservers.ParentStatusUnknown},
		Members: []cluster.MemberStatus{
			{
				Member:       cluster.Member{ID: "node-1", Address: "127.0.0.1:7301", Voter: true},
				Leader:       true,
				Healthy:      true,
				ServingDNS:   true,
				AppliedIndex: 7,
			},
		},
	}
}

// VerifyDomain checks a domain with the server's prober and commits any change, as the leader would.
func (r *LocalNode) VerifyDomain(ctx context.Context, id state.ID) (queries int, err error) {
	st := r.State()
	d, ok := st.Domain(id)
	if !ok || r.prober == nil {
		return 0, errors.New("the leader cannot check this domain")
	}
	ctx, budget := dnsprobe.WithQueryBudget(ctx, dnsprobe.PriorityProvenInteractive)
	defer budget.Release()
	seen, err := dnscheck.Check(ctx, r.prober, st, d, state.ID{})
	if budget.ServerBusy() {
		err = errors.New("too many queries are waiting for the domain's name servers")
	}
	if err != nil {
		return budget.QueriesUsed(), err
	}
	seen.CountsAtOnce = true
	command := state.NewDNSCheck(d, seen)
	if changes, _ := st.PreviewDNSCheck(command, r.ClusterTime); changes {
		var results []state.Result
		results, _, err = r.Propose(ctx, cluster.Actor{ID: job.ActorDNSChecks}, command)
		if err == nil && results[0].Rejection != nil {
			err = results[0].Rejection
		}
	}
	return budget.QueriesUsed(), err
}

// LastDNSCheck returns r.DNSCheckedAt.
func (r *LocalNode) LastDNSCheck(context.Context, state.ID) int64 { return r.DNSCheckedAt }

// CheckDNSSoon appends id to r.RequestedDNSChecks.
func (r *LocalNode) CheckDNSSoon(_ context.Context, id state.ID) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.RequestedDNSChecks = append(r.RequestedDNSChecks, id)
}

// CheckServerAddresses returns a problem for each address in r.UnreachableAddrs.
func (r *LocalNode) CheckServerAddresses(_ context.Context, addresses []netip.Addr) (problems []string) {
	for _, a := range addresses {
		if slices.Contains(r.UnreachableAddrs, a) {
			problems = append(problems, "no name server answers at "+a.String())
		}
	}
	return problems
}

// CheckParent returns r.ParentCheck, and records the deadline of ctx.
func (r *LocalNode) CheckParent(ctx context.Context, apex dnsdata.Name) nameservers.ParentCheck {
	r.ParentCheckDeadline, _ = ctx.Deadline()
	r.ParentZoneCheck.Zone = apex
	return r.ParentZoneCheck
}

// ListSecondaryStates returns r.SecondaryStates.
func (r *LocalNode) ListSecondaryStates(context.Context) ([]nameservers.SecondaryState, bool) {
	return r.SecondaryStates, true
}

// DNSCheckStats returns zero counts.
func (r *LocalNode) DNSCheckStats() checks.Stats { return checks.Stats{} }

// State returns the current state.
func (r *LocalNode) State() state.State {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.CurrentState
}

// Propose applies commands immediately, as one log entry. While DNS verification is disabled, it
// gives a domain that is not imported its first keys, so that tests need not run the leader's jobs.
func (r *LocalNode) Propose(ctx context.Context, actor cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
	if r.OnPropose != nil {
		r.OnPropose()
	}
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.ProposalActors = append(r.ProposalActors, actor)
	if r.ProposeErr != nil && !r.ApplyDespiteProposeErr {
		return nil, 0, r.ProposeErr
	}
	if r.CommandBeforeNextProposal != nil {
		r.CurrentState, _, _ = r.CurrentState.Apply(r.CurrentState.Index()+1,
			[]state.Entry{{At: r.ClusterTime, Command: r.CommandBeforeNextProposal}})
		r.CommandBeforeNextProposal = nil
	}
	entries := []state.Entry{}
	for i, c := range commands {
		if add, ok := c.(state.AddDomain); ok {
			if r.customerNames != nil {
				add.CustomerNames = *r.customerNames
			}
			pool, hasPool := r.CurrentState.PlatformConfig().Pool(add.Pool)
			if hasPool && r.CurrentState.Settings().VerificationDisabled && !add.Imported && add.Keys == nil {
				var err error
				if add.Keys, err = r.GenerateKeys(ctx, add.ID, pool.RotationPolicy.Algorithms, false); err != nil {
					return nil, 0, err
				}
			}
			c = add
		}
		entries = append(entries, state.Entry{
			At:           r.ClusterTime,
			Actor:        actor.ID,
			ActorKind:    actor.Kind,
			Source:       actor.ClientAddress,
			Reason:       actor.Reason,
			Idempotency:  actor.Idempotency.ForCommand(i),
			Precondition: actor.Precondition,
			Command:      c,
		})
	}
	next, results, _ := r.CurrentState.Apply(r.CurrentState.Index()+1, entries)
	r.CurrentState = next
	if r.CommandAfterNextProposal != nil {
		i := slices.IndexFunc(results, func(result state.Result) bool { return result.ID != state.ID{} })
		r.CurrentState, _, _ = next.Apply(next.Index()+1, []state.Entry{
			{
				At:      r.ClusterTime,
				Actor:   "admin-2",
				Reason:  "cleaned up",
				Command: r.CommandAfterNextProposal(results[max(0, i)].ID),
			},
		})
		r.CommandAfterNextProposal = nil
	}
	if r.ProposeErr != nil {
		return nil, 0, r.ProposeErr
	}
	return results, next.Index(), nil
}

// WaitApplied returns once the state has reached index. If it has not after r.OnWaitApplied,
// WaitApplied blocks until ctx ends.
func (r *LocalNode) WaitApplied(ctx context.Context, index uint64) error {
	if r.State().Index() < index && r.OnWaitApplied != nil {
		r.OnWaitApplied()
	}
	if r.State().Index() < index {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// WaitPropagated records index and returns r.PropagationErr.
func (r *LocalNode) WaitPropagated(_ context.Context, index uint64) error {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.WaitedIndexes = append(r.WaitedIndexes, index)
	return r.PropagationErr
}

// ConfirmTime returns r.ProposeErr.
func (r *LocalNode) ConfirmTime(context.Context, cluster.Actor, time.Time) error { return r.ProposeErr }

// Status returns r.Members. Unless r.OmitDefaultBackupStatus is set, the first node reports a
// recent backup, so that tests see no issue about backups.
func (r *LocalNode) Status(context.Context) []cluster.MemberStatus {
	members := slices.Clone(r.Members)
	if !r.OmitDefaultBackupStatus && len(members) > 0 {
		members[0].LastBackupAt = time.Unix(math.MaxUint32, 0)
		members[0].OldestBackupKEKVersion = r.State().KEKVersion()
	}
	return members
}

// StorageVersion returns the state's storage version, with no upgrade available.
func (r *LocalNode) StorageVersion(context.Context) cluster.StorageVersionStatus {
	return cluster.StorageVersionStatus{
		StorageVersion: r.State().StorageVersion(),
		HighestCommon:  r.State().StorageVersion(),
		Pinned:         r.State().Settings().StorageVersionPinned,
	}
}

// LastCaughtUp returns the time r.Lag ago.
func (r *LocalNode) LastCaughtUp() time.Time { return time.Now().Add(-r.Lag) }

// Sign signs digest in the test's own process.
func (r *LocalNode) Sign(_ context.Context, _ string, pair *keys.Pair, digest []byte) ([]byte, error) {
	return pair.Signer().Sign(rand.Reader, digest, crypto.SHA256)
}

// Leader returns "node-1", which is this node, unless r.NodeCondition says that there is none.
func (r *LocalNode) Leader() string {
	if r.NodeCondition.NoLeader {
		return ""
	}
	return "node-1"
}

// Issues returns none. Those of a member are in r.Members.
func (r *LocalNode) Issues() []cluster.Issue { return nil }

// Condition returns r.NodeCondition. The node is also stale if r.Lag exceeds ten seconds.
func (r *LocalNode) Condition() cluster.Condition {
	c := r.NodeCondition
	c.Stale = c.Stale || r.Lag > 10*time.Second
	return c
}

// DataCondition is like Condition.
func (r *LocalNode) DataCondition() cluster.Condition { return r.Condition() }

// Stats returns r.NodeStats.
func (r *LocalNode) Stats() cluster.Stats { return r.NodeStats }

// Invite sets r.Invited, and returns an empty join token.
func (r *LocalNode) Invite(_ context.Context, _ cluster.Actor, m cluster.Member) (cluster.JoinToken, time.Time, error) {
	r.Invited = m
	return cluster.JoinToken{}, time.Unix(0, 0), nil
}

// Expiry returns a time in the year 2100.
func (r *LocalNode) Expiry() time.Time { return time.Unix(4102444800, 0) }

// Add updates the member that has the ID of m.
func (r *LocalNode) Add(_ context.Context, m cluster.Member) error {
	for i := range r.Members {
		if r.Members[i].ID == m.ID {
			r.Members[i].Member = m
		}
	}
	return nil
}

// Remove truncates r.Members to its first node. It fails for "node-1".
func (r *LocalNode) Remove(_ context.Context, id string) error {
	if id == "node-1" {
		return errors.New("removing node-1: it is the last voter")
	}
	r.Members = r.Members[:1]
	return nil
}

// Save writes a snapshot to w. If r.FailKeyOpensAndSnapshots is set, it fails after a partial
// write.
func (r *LocalNode) Save(_ context.Context, w io.Writer) (uint64, error) {
	if r.FailKeyOpensAndSnapshots {
		io.WriteString(w, "half an im")
		return 0, errors.New("disk")
	}
	return 1, r.State().WriteSnapshot(w)
}

// Rebuild replaces the state with that of a new cluster that is restored from backup.
func (r *LocalNode) Rebuild(t testing.TB, backup state.State) {
	t.Helper()
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	st, err := backup.ForNewCluster(r.ClusterTime, backup.StorageVersion())
	if err != nil {
		t.Fatalf("ForNewCluster: %v", err)
	}
	r.CurrentState, _, _ = st.Apply(st.Index()+1, []state.Entry{
		{At: r.ClusterTime, Actor: "local", Command: state.RecordClusterEvent{Action: state.ClusterRestored}},
		{At: r.ClusterTime, Actor: "local", Command: nodes.SetCA{CA: backup.Nodes().CA()}},
	})
}

// RecentWebhookAttempts returns r.WebhookAttempts and true, because this node leads.
func (r *LocalNode) RecentWebhookAttempts(context.Context, string) ([]api.WebhookAttempt, bool) {
	return r.WebhookAttempts, true
}
