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
	Faults     []cluster.Wrong // what is wrong with this node
	Counters   cluster.Stats
	OwnBackups bool       // Peers say which backups there are
	Mutex      sync.Mutex // guards what follows
	Data       state.Machine
	At         int64  // the cluster's time
	Drawn      uint16 // how many IDs were made
	minted     int
	Actors     []cluster.Actor // who proposed something
	Waited     []uint64        // the indexes that somebody waited for
	Questions  []zone.Question // of the last Wait

	Shared bool // somebody got a join token that brings the key-encryption key

	KEKs   keys.KEKStore
	source keys.Source
	// Refuse, where not nil, is what Propose returns, before applying (Lost:
	// after it).
	Refuse     error
	Silent     []netip.Addr // where no name server answers
	Lost       bool
	Signatures map[state.ID]uint64 // messages for mail servers without keys
	Lag        time.Duration       // for how long this node has not known the newest changes
	// NotServed is what Wait returns.
	NotServed error
	// Arrives is what happens while WaitApplied waits; nil: nothing, until ctx ends.
	Arrives func()
	// Unwritable is what Release answers; Reads is what it was told.
	Unwritable error
	Reads      []auditlog.KeyRead
	// Between is what others propose before the next command arrives; nil: nothing.
	Between state.Command
	// Since is what others propose, for the domain that the next command made or
	// changed, before it is replied to; nil: nothing.
	Since func(state.ID) state.Command
	// Starved is a source that gives no key.
	Starved bool
	// Closed keeps keys from being opened; Openings counts how often one was.
	Closed   bool
	Openings int
	// Follows: another node leads, until leadership is asked for.
	Follows   bool
	Peers     []cluster.Status           // all nodes
	Handed    []string                   // which mail servers got which keys, or use them no more
	Uses      map[uint32]keyusage.KeyUse // by the ID of a key
	Waits     []leader.PropagationWait
	LastCheck leader.DNSCheckState              // of all domains
	LastSeen  map[state.ID]leader.DNSCheckState // of single domains; the others have LastCheck
	InDoubt   []state.ID                        // domains with bad news that nobody has confirmed
	Soon      []state.ID                        // of which a DNS check was asked for
	Fleet     keyusage.FleetSigners
	// Noted is what NoteSigner was told; MailServers and Ended are what the nodes say of mail servers.
	Noted       map[keyusage.Signer]int64
	MailServers []keyusage.SignerState
	Ended       []leader.EndedUse
	// ParentZone is what a check of a platform zone's parent comes to.
	ParentZone leader.ParentCheck
	CheckEnds  time.Time               // by when the last such check had to end
	Copies     []leader.SecondaryState // what the leader knows of secondaries
	Tried      []leader.Attempt        // to send webhooks
	// Slow is called before a proposal is taken, by each on its own; nil: nothing.
	Slow func()
	// NoKey is what DerivedKey returns.
	NoKey error
}

func newReplica() *Replica {
	return &Replica{
		Data: state.Empty(), At: 1_800_000_000,
		KEKs: keys.NewMemoryKEKs([32]byte{1}), source: keystest.Source(),
		Peers: []cluster.Status{{Member: cluster.Member{ID: "node-1", Address: "127.0.0.1:7301", Voter: true}, Leader: true, Healthy: true, Serving: true, Applied: 7}},
	}
}

func (r *Replica) Waiting(_ context.Context, id state.ID) []leader.PropagationWait {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.Waits
}

func (r *Replica) PropagationWaits() []leader.PropagationWait {
	return r.Waiting(context.Background(), state.ID{})
}

func (r *Replica) LastDNSCheck(_ context.Context, id state.ID) (leader.DNSCheckState, bool) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if seen, ok := r.LastSeen[id]; ok {
		return seen, true
	}
	return r.LastCheck, r.LastCheck.Next != 0
}

func (r *Replica) LastDNSChecks(ctx context.Context, ids []state.ID) (list []leader.DNSCheckState) {
	for _, id := range ids {
		seen, _ := r.LastDNSCheck(ctx, id)
		list = append(list, seen)
	}
	return list
}

func (r *Replica) Doubted(context.Context) []state.ID { return r.InDoubt }

func (r *Replica) CheckDNSSoon(_ context.Context, id state.ID) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Soon = append(r.Soon, id)
}

func (r *Replica) TellDNSCheck(_ context.Context, report *dnscheck.Report, at int64) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.LastCheck = *leader.NewDNSCheckState(report, nil, at)
	r.LastCheck.Next = at + 60
}

func (r *Replica) NotServing(_ context.Context, addresses []netip.Addr) (message []string) {
	for _, a := range addresses {
		if slices.Contains(r.Silent, a) {
			message = append(message, "no name server answers at "+a.String())
		}
	}
	return message
}

func (r *Replica) CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck {
	r.CheckEnds, _ = ctx.Deadline()
	r.ParentZone.Zone = apex
	return r.ParentZone
}

func (r *Replica) Secondaries(context.Context) ([]leader.SecondaryState, bool) { return r.Copies, true }

func (r *Replica) ConfirmDNSChecks(context.Context) (int, bool) { return 3, true }

func (r *Replica) DNSCheckCounts() leader.DNSCheckCounts { return leader.DNSCheckCounts{} }

func (r *Replica) Signed(id state.ID, _ uint32, _ keyusage.Signer) {
	if r.Signatures == nil {
		r.Signatures = map[state.ID]uint64{}
	}
	r.Signatures[id]++
}

func (r *Replica) SignedBy(context.Context, string, int64) (list []keyusage.SignedFor, silent []string) {
	for id, n := range r.Signatures {
		list = append(list, keyusage.SignedFor{Domain: id, Signatures: n, At: r.At})
	}
	return list, nil
}

func (r *Replica) HandedOut(id state.ID, key uint32, to keyusage.Signer) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Handed = append(r.Handed, fmt.Sprintf("%s/%d to %s", id, key, shownSigner(to)))
}

func shownSigner(s keyusage.Signer) api.Signer {
	return api.Signer{Name: s.Name, Token: s.Token, Address: s.From()}
}

func (r *Replica) Dropped(id state.ID, key uint32, by keyusage.Signer) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Handed = append(r.Handed, fmt.Sprintf("%s/%d dropped by %s", id, key, shownSigner(by)))
}

func (r *Replica) NoteSigner(s keyusage.Signer, current int64) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if r.Noted == nil {
		r.Noted = map[keyusage.Signer]int64{}
	}
	r.Noted[s] = max(r.Noted[s], current)
}

func (r *Replica) Signers(context.Context) ([]keyusage.SignerState, []string) {
	return r.MailServers, nil
}

func (r *Replica) EndedUses(context.Context) ([]leader.EndedUse, bool) { return r.Ended, true }

func (r *Replica) KeyUse(context.Context, state.ID, ...uint32) map[uint32]keyusage.KeyUse {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.Uses
}

func (r *Replica) FleetSigners(context.Context, state.ID) (keyusage.FleetSigners, bool) {
	return r.Fleet, !r.Fleet.At.IsZero()
}

func (r *Replica) Machine() state.Machine {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	return r.Data
}

func (r *Replica) Propose(_ context.Context, who cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	if r.Slow != nil {
		r.Slow()
	}
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Actors = append(r.Actors, who)
	if r.Refuse != nil && !r.Lost {
		return nil, 0, r.Refuse
	}
	if r.Between != nil {
		r.Data, _, _ = r.Data.Apply(r.Data.Index()+1, []state.Entry{{At: r.At, Command: r.Between}})
		r.Between = nil
	}
	entries := []state.Entry{}
	for i, c := range commands {
		entries = append(entries, state.Entry{At: r.At, Actor: who.ID, ActorKind: who.Kind, Source: who.Source, Reason: who.Reason, Idempotency: who.Idempotency.At(i), If: who.If, Command: c})
	}
	if len(entries) > 0 {
		entries[0].Undo = who.Undo
	}
	next, results, _ := r.Data.Apply(r.Data.Index()+1, entries)
	r.Data = next
	if r.Since != nil {
		made := slices.IndexFunc(results, func(one state.Result) bool { return one.ID != state.ID{} })
		r.Data, _, _ = next.Apply(next.Index()+1, []state.Entry{{At: r.At, Actor: "admin-2", Reason: "cleaned up", Command: r.Since(results[max(0, made)].ID)}})
		r.Since = nil
	}
	if r.Refuse != nil {
		return nil, 0, r.Refuse
	}
	return results, next.Index(), nil
}

func (r *Replica) WaitApplied(ctx context.Context, index uint64) error {
	if r.Machine().Index() < index && r.Arrives != nil {
		r.Arrives()
	}
	if r.Machine().Index() < index {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (r *Replica) Wait(_ context.Context, index uint64, questions ...zone.Question) error {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Waited, r.Questions = append(r.Waited, index), questions
	return r.NotServed
}

// Status gives the first node a new backup, unless the test is about backups.
func (r *Replica) Status(context.Context) []cluster.Status {
	all := slices.Clone(r.Peers)
	if !r.OwnBackups && len(all) > 0 {
		all[0].BackupAt, all[0].BackupKEK = time.Unix(math.MaxUint32, 0), math.MaxUint16
	}
	return all
}

func (r *Replica) StorageVersion(context.Context) cluster.StorageVersionStatus {
	return cluster.StorageVersionStatus{StorageVersion: r.Machine().StorageVersion(), Next: r.Machine().StorageVersion(), Pinned: r.Machine().StorageVersionPinned()}
}

func (r *Replica) CurrentAt(context.Context) time.Time { return time.Now().Add(-r.Lag) }

func (r *Replica) Sign(_ context.Context, _ string, private, digest []byte) ([]byte, error) {
	p, err := keys.ParsePrivate(string(private))
	if err != nil {
		return nil, err
	}
	return p.Signer().Sign(rand.Reader, digest, crypto.SHA256)
}

func (r *Replica) Leader() string {
	if r.Follows {
		return "node-2"
	}
	return "node-1"
}

func (r *Replica) Wrong() []cluster.Wrong { return r.Faults }

func (r *Replica) Stats() cluster.Stats { return r.Counters }

func (r *Replica) CheckState(context.Context) (cluster.CheckReport, error) {
	if r.Refuse != nil {
		return cluster.CheckReport{}, r.Refuse
	}
	sum := fmt.Sprintf("%016x", uint64(r.Machine().Sum()))
	return cluster.CheckReport{Index: r.Machine().Index(), Verdict: cluster.Agreed, Nodes: []cluster.NodeSum{{ID: "node-1", Sum: sum, Right: true}}}, nil
}

func (r *Replica) Release(read auditlog.KeyRead) error {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if r.Unwritable == nil {
		r.Reads = append(r.Reads, read)
	}
	return r.Unwritable
}

func (r *Replica) Invite(_ context.Context, _ cluster.Actor, m cluster.Member, _ []string, life time.Duration) (cluster.JoinToken, time.Time, error) {
	return cluster.JoinToken{}, time.Unix(0, 0).Add(life), nil
}

func (r *Replica) ShareKEK(cluster.JoinToken, time.Time) { r.Shared = true }

func (r *Replica) SetAuthority(_ context.Context, _ cluster.Actor, certificate, _ []byte) error {
	if len(certificate) == 0 {
		return errors.New("setting the CA: no certificate")
	}
	return nil
}

func (r *Replica) Expiry() time.Time { return time.Unix(4102444800, 0) }

func (r *Replica) Add(_ context.Context, m cluster.Member) error {
	r.Peers = append(r.Peers, cluster.Status{Member: m})
	return nil
}

func (r *Replica) Remove(_ context.Context, id string) error {
	if id == "node-1" {
		return errors.New("removing node-1: it is the last voter")
	}
	r.Peers = r.Peers[:1]
	return nil
}

func (r *Replica) TransferLeader(_ context.Context, id string) error {
	if id == "" || !r.Follows {
		return cluster.ErrNoLeader
	}
	r.Follows = false
	return nil
}

func (r *Replica) Save(_ context.Context, w io.Writer) (uint64, error) {
	if r.Closed {
		io.WriteString(w, "half an im")
		return 0, errors.New("disk")
	}
	return 1, r.Machine().WriteSnapshot(w)
}

func (r *Replica) Restore(_ context.Context, who cluster.Actor, in io.Reader, _ cluster.Accept) (uint64, error) {
	if r.Follows {
		return 0, cluster.ErrNoLeader
	}
	m, err := state.ReadSnapshot(in)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", cluster.ErrNotCommitted, err)
	}
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Data, _, _ = m.Apply(m.Index()+1, []state.Entry{{At: r.At, Actor: who.ID, Source: who.Source, Command: state.Note{Event: "cluster.restored"}}})
	return r.Data.Index(), nil
}

func (r *Replica) Attempts(context.Context, string) ([]leader.Attempt, bool) {
	return r.Tried, !r.Follows
}
