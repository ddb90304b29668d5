package leader

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/keys"
)

const (
	// revokedKeyUseGracePeriod is how long mail servers have to fetch the next key before an issue
	// is raised. They poll every minute.
	revokedKeyUseGracePeriod = 2 * time.Minute
	// maxWatchedRevokedKeys limits the revoked keys that the leader asks the nodes about. After a
	// bulk emergency rotation, a lagging mail server has most of the old keys, so a sample is
	// enough to find it.
	maxWatchedRevokedKeys = 1000
	// maxRevokedKeySignerIssues limits the mail servers for which an issue is raised.
	maxRevokedKeySignerIssues = 5
)

// A RevokedKeyUse reports a mail server that may still be signing with keys that were revoked, or
// replaced in an emergency. Receivers reject such mail, at once or within ten minutes.
type RevokedKeyUse struct {
	Signer  keyusage.Signer `cbor:"1,keyasint"`
	NumKeys int             `cbor:"2,keyasint"`
	Since   int64           `cbor:"3,keyasint"` // when the first of the keys was withdrawn, in Unix seconds
}

// A revokedKeyMonitor finds mail servers that may still sign with recently revoked keys. It learns
// of those keys from the audit events, so a new leader knows them too.
type revokedKeyMonitor struct {
	term             *term
	lastAuditSeq     uint64                    // last audit event examined
	withdrawnAtByKey map[keyusage.KeyRef]int64 // when each key was withdrawn

	mu   sync.Mutex      // guards uses
	uses []RevokedKeyUse // sorted by signer
}

func newRevokedKeyMonitor(t *term) *revokedKeyMonitor {
	return &revokedKeyMonitor{term: t, withdrawnAtByKey: make(map[keyusage.KeyRef]int64)}
}

func (m *revokedKeyMonitor) run() {
	for m.term.sleep(m.term.RejectionBackoff) {
		m.watchNewlyRevoked()
		m.refreshUses()
	}
}

// watchNewlyRevoked starts to watch the keys that have been withdrawn since the last call.
func (m *revokedKeyMonitor) watchNewlyRevoked() {
	st := m.term.Node.State()
	since := st.Time() - keyusage.MaxSignerCacheTTL(st)
	head, _ := st.AuditLog().Head()
	quota := fairqueue.NewSemaphore(maxWatchedRevokedKeys)
	for ref := range m.withdrawnAtByKey {
		if d, ok := st.Domain(ref.Domain); ok {
			quota.ForceAcquire(quotaBucketOf(st, d.Tenant), 1)
		}
	}
	for event := range st.AuditLog().EventsBefore(math.MaxUint64) {
		if event.Seq <= m.lastAuditSeq || event.Time.Unix() < since || len(m.withdrawnAtByKey) >= maxWatchedRevokedKeys {
			break
		}
		if event.Type != "key.revoked" && event.Type != "key.retired" && event.Type != "key.activated" {
			continue
		}
		id, err := state.ParseID(event.DomainID)
		if d, ok := st.Domain(id); err == nil && ok {
			for _, k := range d.Ring().Keys {
				at := signingForbiddenAt(&k)
				ref := keyusage.KeyRef{Domain: id, Key: k.ID}
				if old, ok := m.withdrawnAtByKey[ref]; at >= since && (ok && at < old || !ok && quota.TryAcquire(quotaBucketOf(st, d.Tenant), 1)) {
					m.withdrawnAtByKey[ref] = at
				}
			}
		}
	}
	m.lastAuditSeq = head
}

// signingForbiddenAt returns the time since which mail servers must not sign with k, or 0 if they
// still may.
func signingForbiddenAt(k *keys.Key) int64 {
	if k.RevokeDeadline != 0 && (k.Stage == keys.Retired || k.Stage == keys.Revoked) {
		return k.RetiredAt
	}
	return k.RevokedAt
}

// refreshUses asks the nodes which mail servers still use the watched keys, and stores the result.
func (m *revokedKeyMonitor) refreshUses() {
	now := m.term.Now().Unix()
	refs := make([]keyusage.KeyRef, 0, len(m.withdrawnAtByKey))
	for k, at := range m.withdrawnAtByKey {
		if now-at >= int64(revokedKeyUseGracePeriod/time.Second) {
			refs = append(refs, k)
		}
	}
	bySigner := make(map[keyusage.Signer]*RevokedKeyUse)
	if len(refs) > 0 {
		lastSeen := m.signersLastSeen()
		for batch := range slices.Chunk(refs, keyusage.MaxKeysPerRequest) {
			st := m.term.Node.State()
			for i, report := range m.term.KeyUsage.KeyReports(m.term.ctx, batch) {
				m.countKeyUses(st, batch[i], &report, now, lastSeen, bySigner)
			}
		}
	}
	var uses []RevokedKeyUse
	for _, u := range bySigner {
		uses = append(uses, *u)
	}
	slices.SortFunc(uses, func(a, b RevokedKeyUse) int { return a.Signer.Compare(b.Signer) })
	m.mu.Lock()
	defer m.mu.Unlock()
	m.uses = uses
}

// signersLastSeen returns the time at which each mail server last contacted a node.
func (m *revokedKeyMonitor) signersLastSeen() map[keyusage.Signer]int64 {
	lastSeen := make(map[keyusage.Signer]int64)
	all, _ := m.term.KeyUsage.Signers(m.term.ctx)
	for _, s := range all {
		lastSeen[s.Signer] = s.LastSeenAt
	}
	return lastSeen
}

// countKeyUses adds to bySigner the mail servers that may still sign with a withdrawn key. It stops
// watching the key once none can.
//
// An unnamed mail server does not report which key it signs with. If it has contacted a node since
// the key was withdrawn, it will fetch the next key before it signs for the domain again. It
// therefore counts only while it is unresponsive, for example because its token was revoked.
func (m *revokedKeyMonitor) countKeyUses(st state.State, ref keyusage.KeyRef, report *keyusage.KeyReport, now int64, lastSeen map[keyusage.Signer]int64, bySigner map[keyusage.Signer]*RevokedKeyUse) {
	at := m.withdrawnAtByKey[ref]
	fetches := report.SignersOnOldKey(keyPolicyOf(st, ref.Domain).EffectiveSignerCacheTTL(st.Time()), now)
	d, ok := st.Domain(ref.Domain)
	if ok {
		k, exists := d.Ring().KeyByID(ref.Key)
		ok = exists && signingForbiddenAt(&k) != 0
		if len(fetches) == 0 && len(report.UnreachableNodes) == 0 && k.Stage == keys.Revoked {
			ok = false
		}
	}
	if !ok {
		delete(m.withdrawnAtByKey, ref)
		return
	}
	for _, s := range fetches {
		if s.Signer.Name == "" && lastSeen[s.Signer] > at {
			continue
		}
		u := bySigner[s.Signer]
		if u == nil {
			u = &RevokedKeyUse{Signer: s.Signer, Since: at}
			bySigner[s.Signer] = u
		}
		u.NumKeys, u.Since = u.NumKeys+1, min(u.Since, at)
	}
}

func (m *revokedKeyMonitor) currentUses() []RevokedKeyUse {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.uses
}

// issues returns an issue for each of the first maxRevokedKeySignerIssues mail servers that may
// sign with revoked keys. It omits those of tenants, who must not be able to page the operator.
func (m *revokedKeyMonitor) issues() (list []cluster.Issue) {
	uses := slices.DeleteFunc(slices.Clone(m.currentUses()), func(u RevokedKeyUse) bool { return u.Signer.Tenant != "" })
	for _, u := range uses[:min(len(uses), maxRevokedKeySignerIssues)] {
		name := cmp.Or(u.Signer.Name, u.Signer.AddressString())
		list = append(list, cluster.Issue{Code: "mail_server_uses_revoked_keys", Subject: name, Since: u.Since, Message: fmt.Sprintf("mail server %s (token %s) may be signing with revoked keys, so its mail can fail DKIM", name, u.Signer.TokenID)})
	}
	return list
}

// RevokedKeyUses asks the leader which mail servers may still sign with revoked keys. If no leader
// answers, ok is false.
func (l *Leader) RevokedKeyUses(ctx context.Context) (list []RevokedKeyUse, ok bool) {
	return callLeader[[]RevokedKeyUse](ctx, l, leaderRequest{Kind: requestRevokedKeyUses})
}
