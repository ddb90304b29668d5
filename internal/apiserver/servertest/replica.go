package servertest

import (
	"context"
	"crypto"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/auditlog"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/leader"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// Replica is all of a node that the API needs, without Raft: it applies commands to the pure machine at once. Its methods are those of
// the interfaces in apiserver.Config. Its fields say what they answer, and remember what they were asked.
type Replica struct {
	NodeIssues      []cluster.Issue // what is wrong with this node
	NodeStats       cluster.Stats
	NoDefaultBackup bool       // Peers say which backups there are
	Mutex           sync.Mutex // guards what follows
	CurrentState    state.State
	ClusterTime     int64  // the cluster's time
	NumIDs          uint16 // how many IDs were made
	numSelectors    int
	Actors          []cluster.Actor // who proposed something
	WaitedIndexes   []uint64        // the indexes that somebody waited for
	WaitedQuestions []zone.Question // of the last Wait

	KEKShared bool // somebody got a join token that brings the key-encryption key

	KEKs   keys.KEKStore
	source keys.PairSource
	// Refuse, where not nil, is what Propose returns, before applying (Lost:
	// after it).
	ProposeErr       error
	UnreachableAddrs []netip.Addr // where no name server answers
	ApplyBeforeErr   bool
	Signatures       map[state.ID]uint64 // messages for mail servers without keys
	Lag              time.Duration       // for how long this node has not known the newest changes
	// NotServed is what Wait returns.
	PropagationErr error
	// Arrives is what happens while WaitApplied waits; nil: nothing, until ctx ends.
	OnWaitApplied func()
	// Unwritable is what Release answers; Reads is what it was told.
	KeyReadErr error
	KeyReads   []auditlog.KeyRead
	// Between is what others propose before the next command arrives; nil: nothing.
	BeforeNextProposal state.Command
	// Since is what others propose, for the domain that the next command made or
	// changed, before it is replied to; nil: nothing.
	AfterNextProposal func(state.ID) state.Command
	// Starved is a source that gives no key.
	KeySourceBlocked bool
	// Closed keeps keys from being opened; Openings counts how often one was.
	FailReads   bool
	NumKeyOpens int
	// Follows: another node leads, until leadership is asked for.
	IsFollower            bool
	Members               []cluster.MemberStatus        // all nodes
	KeyUsageLog           []string                      // which mail servers got which keys, or use them no more
	KeyReports            map[uint32]keyusage.KeyReport // by the ID of a key
	PendingPropagations   []leader.PropagationWait
	LastCheck             leader.DNSCheckStatus              // of all domains
	LastCheckByDomain     map[state.ID]leader.DNSCheckStatus // of single domains; the others have LastCheck
	SuspectDomainIDs      []state.ID                         // domains with bad news that nobody has confirmed
	RequestedChecks       []state.ID                         // of which a DNS check was asked for
	RotationSignersResult keyusage.RotationSigners
	// Noted is what NoteSigner was told; MailServers and Ended are what the nodes say of mail servers.
	RecordedSigners map[keyusage.Signer]int64
	SignerStatuses  []keyusage.SignerStatus
	RevokedUses     []leader.RevokedKeyUse
	// ParentZone is what a check of a platform zone's parent comes to.
	ParentCheck         leader.ParentCheck
	ParentCheckDeadline time.Time                // by when the last such check had to end
	SecondaryStates     []leader.SecondaryState  // what the leader knows of secondaries
	WebhookAttempts     []leader.DeliveryAttempt // to send webhooks
	// Slow is called before a proposal is taken, by each on its own; nil: nothing.
	OnPropose func()
	// NoKey is what DerivedKey returns.
	DerivedKeyErr error
}

func newReplica() *Replica {
	return &Replica{
		CurrentState: state.Empty(), ClusterTime: 1_800_000_000,
		KEKs: keys.NewMemoryKEKs([32]byte{1}), source: keystest.NewSource(),
		Members: []cluster.MemberStatus{{Member: cluster.Member{ID: "node-1", Address: "127.0.0.1:7301", Voter: true}, Leader: true, Healthy: true, Serving: true, AppliedIndex: 7}},
	}
}

func (r *Replica) DomainPropagationWaits(_ context.Context, id state.ID) []leader.PropagationWait {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.PendingPropagations
}

func (r *Replica) PropagationWaits() []leader.PropagationWait {
	return r.DomainPropagationWaits(context.Background(), state.ID{})
}

func (r *Replica) LastDNSCheck(_ context.Context, id state.ID) (leader.DNSCheckStatus, bool) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if check, ok := r.LastCheckByDomain[id]; ok {
		return check, true
	}
	return r.LastCheck, r.LastCheck.NextCheckAt != 0
}

func (r *Replica) LastDNSChecks(ctx context.Context, ids []state.ID) (list []leader.DNSCheckStatus) {
	for _, id := range ids {
		check, _ := r.LastDNSCheck(ctx, id)
		list = append(list, check)
	}
	return list
}

func (r *Replica) SuspectDomains(context.Context) []state.ID { return r.SuspectDomainIDs }

func (r *Replica) CheckDNSSoon(_ context.Context, id state.ID) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.RequestedChecks = append(r.RequestedChecks, id)
}

func (r *Replica) ShareDNSCheck(_ context.Context, report *dnscheck.Report, at int64) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.LastCheck = *leader.NewDNSCheckStatus(report, nil, at)
	r.LastCheck.NextCheckAt = at + 60
}

func (r *Replica) CheckServerAddresses(_ context.Context, addresses []netip.Addr) (problems []string) {
	for _, a := range addresses {
		if slices.Contains(r.UnreachableAddrs, a) {
			problems = append(problems, "no name server answers at "+a.String())
		}
	}
	return problems
}

func (r *Replica) CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck {
	r.ParentCheckDeadline, _ = ctx.Deadline()
	r.ParentCheck.Zone = apex
	return r.ParentCheck
}

func (r *Replica) ListSecondaryStates(context.Context) ([]leader.SecondaryState, bool) {
	return r.SecondaryStates, true
}

func (r *Replica) ConfirmMissingRecords(context.Context) (int, bool) { return 3, true }

func (r *Replica) DNSCheckCounts() leader.DNSCheckCounts { return leader.DNSCheckCounts{} }

func (r *Replica) RecordSignature(id state.ID, _ uint32, _ keyusage.Signer) {
	if r.Signatures == nil {
		r.Signatures = map[state.ID]uint64{}
	}
	r.Signatures[id]++
}

func (r *Replica) SignatureCounts(context.Context, string, int64) (list []keyusage.SignatureCount, unreachable []string) {
	for id, n := range r.Signatures {
		list = append(list, keyusage.SignatureCount{Domain: id, Signatures: n, LastSignedAt: r.ClusterTime})
	}
	return list, nil
}

func (r *Replica) RecordDelivery(id state.ID, key uint32, to keyusage.Signer) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.KeyUsageLog = append(r.KeyUsageLog, fmt.Sprintf("%s/%d to %s", id, key, apiSigner(to)))
}

func apiSigner(s keyusage.Signer) api.Signer {
	return api.Signer{Name: s.Name, Token: s.Token, Address: s.AddressString()}
}

func (r *Replica) RecordKeyDropped(id state.ID, key uint32, by keyusage.Signer) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.KeyUsageLog = append(r.KeyUsageLog, fmt.Sprintf("%s/%d dropped by %s", id, key, apiSigner(by)))
}

func (r *Replica) RecordSignerRequest(s keyusage.Signer, current int64) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if r.RecordedSigners == nil {
		r.RecordedSigners = map[keyusage.Signer]int64{}
	}
	r.RecordedSigners[s] = max(r.RecordedSigners[s], current)
}

func (r *Replica) Signers(context.Context) ([]keyusage.SignerStatus, []string) {
	return r.SignerStatuses, nil
}

func (r *Replica) RevokedKeyUses(context.Context) ([]leader.RevokedKeyUse, bool) {
	return r.RevokedUses, true
}

func (r *Replica) DomainKeyReports(context.Context, state.ID, ...uint32) map[uint32]keyusage.KeyReport {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.KeyReports
}

func (r *Replica) RotationSigners(context.Context, state.ID) (keyusage.RotationSigners, bool) {
	return r.RotationSignersResult, !r.RotationSignersResult.At.IsZero()
}

func (r *Replica) State() state.State {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.CurrentState
}

func (r *Replica) Propose(_ context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	if r.OnPropose != nil {
		r.OnPropose()
	}
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Actors = append(r.Actors, actor)
	if r.ProposeErr != nil && !r.ApplyBeforeErr {
		return nil, 0, r.ProposeErr
	}
	if r.BeforeNextProposal != nil {
		r.CurrentState, _, _ = r.CurrentState.Apply(r.CurrentState.Index()+1, []state.Entry{{At: r.ClusterTime, Command: r.BeforeNextProposal}})
		r.BeforeNextProposal = nil
	}
	entries := []state.Entry{}
	for i, c := range commands {
		entries = append(entries, state.Entry{At: r.ClusterTime, Actor: actor.ID, ActorKind: actor.Kind, Source: actor.Source, Reason: actor.Reason, Idempotency: actor.Idempotency.ForCommand(i), If: actor.Precondition, Command: c})
	}
	if len(entries) > 0 {
		entries[0].Undo = actor.Undo
	}
	next, results, _ := r.CurrentState.Apply(r.CurrentState.Index()+1, entries)
	r.CurrentState = next
	if r.AfterNextProposal != nil {
		i := slices.IndexFunc(results, func(result state.Result) bool { return result.ID != state.ID{} })
		r.CurrentState, _, _ = next.Apply(next.Index()+1, []state.Entry{{At: r.ClusterTime, Actor: "admin-2", Reason: "cleaned up", Command: r.AfterNextProposal(results[max(0, i)].ID)}})
		r.AfterNextProposal = nil
	}
	if r.ProposeErr != nil {
		return nil, 0, r.ProposeErr
	}
	return results, next.Index(), nil
}

func (r *Replica) WaitApplied(ctx context.Context, index uint64) error {
	if r.State().Index() < index && r.OnWaitApplied != nil {
		r.OnWaitApplied()
	}
	if r.State().Index() < index {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (r *Replica) WaitPropagated(_ context.Context, index uint64, questions ...zone.Question) error {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.WaitedIndexes, r.WaitedQuestions = append(r.WaitedIndexes, index), questions
	return r.PropagationErr
}

// Status gives the first node a new backup, unless the test is about backups.
func (r *Replica) Status(context.Context) []cluster.MemberStatus {
	members := slices.Clone(r.Members)
	if !r.NoDefaultBackup && len(members) > 0 {
		members[0].LastBackupAt, members[0].BackupKEKVersion = time.Unix(math.MaxUint32, 0), math.MaxUint16
	}
	return members
}

func (r *Replica) StorageVersion(context.Context) cluster.StorageVersionStatus {
	return cluster.StorageVersionStatus{StorageVersion: r.State().StorageVersion(), Next: r.State().StorageVersion(), Pinned: r.State().StorageVersionPinned()}
}

func (r *Replica) LastCaughtUp(context.Context) time.Time { return time.Now().Add(-r.Lag) }

func (r *Replica) Sign(_ context.Context, _ string, private, digest []byte) ([]byte, error) {
	p, err := keys.ParsePrivate(string(private))
	if err != nil {
		return nil, err
	}
	return p.Signer().Sign(rand.Reader, digest, crypto.SHA256)
}

func (r *Replica) Leader() string {
	if r.IsFollower {
		return "node-2"
	}
	return "node-1"
}

func (r *Replica) Issues() []cluster.Issue { return r.NodeIssues }

func (r *Replica) Stats() cluster.Stats { return r.NodeStats }

func (r *Replica) CheckConsistency(context.Context) (cluster.ConsistencyReport, error) {
	if r.ProposeErr != nil {
		return cluster.ConsistencyReport{}, r.ProposeErr
	}
	sum := fmt.Sprintf("%016x", uint64(r.State().Checksum()))
	return cluster.ConsistencyReport{Index: r.State().Index(), Verdict: cluster.VerdictAgreed, Nodes: []cluster.NodeChecksum{{ID: "node-1", Checksum: sum, MatchesMajority: true}}}, nil
}

func (r *Replica) RecordKeyRead(read auditlog.KeyRead) error {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if r.KeyReadErr == nil {
		r.KeyReads = append(r.KeyReads, read)
	}
	return r.KeyReadErr
}

func (r *Replica) Invite(_ context.Context, _ cluster.Actor, m cluster.Member, _ []string, ttl time.Duration) (cluster.JoinToken, time.Time, error) {
	return cluster.JoinToken{}, time.Unix(0, 0).Add(ttl), nil
}

func (r *Replica) ShareKEK(cluster.JoinToken, time.Time) { r.KEKShared = true }

func (r *Replica) SetCA(_ context.Context, _ cluster.Actor, certificate, _ []byte) error {
	if len(certificate) == 0 {
		return errors.New("setting the CA: no certificate")
	}
	return nil
}

func (r *Replica) Expiry() time.Time { return time.Unix(4102444800, 0) }

func (r *Replica) Add(_ context.Context, m cluster.Member) error {
	r.Members = append(r.Members, cluster.MemberStatus{Member: m})
	return nil
}

func (r *Replica) Remove(_ context.Context, id string) error {
	if id == "node-1" {
		return errors.New("removing node-1: it is the last voter")
	}
	r.Members = r.Members[:1]
	return nil
}

func (r *Replica) TransferLeadership(_ context.Context, id string) error {
	if id == "" || !r.IsFollower {
		return cluster.ErrNoLeader
	}
	r.IsFollower = false
	return nil
}

func (r *Replica) Save(_ context.Context, w io.Writer) (uint64, error) {
	if r.FailReads {
		io.WriteString(w, "half an im")
		return 0, errors.New("disk")
	}
	return 1, r.State().WriteSnapshot(w)
}

func (r *Replica) Restore(_ context.Context, actor cluster.Actor, in io.Reader, _ cluster.RestoreOptions) (uint64, error) {
	if r.IsFollower {
		return 0, cluster.ErrNoLeader
	}
	st, err := state.ReadSnapshot(in)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", cluster.ErrNotCommitted, err)
	}
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.CurrentState, _, _ = st.Apply(st.Index()+1, []state.Entry{{At: r.ClusterTime, Actor: actor.ID, Source: actor.Source, Command: state.RecordClusterEvent{Event: "cluster.restored"}}})
	return r.CurrentState.Index(), nil
}

func (r *Replica) RecentDeliveryAttempts(context.Context, string) ([]leader.DeliveryAttempt, bool) {
	return r.WebhookAttempts, !r.IsFollower
}
