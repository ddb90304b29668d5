package leader

import (
	"io"
	"slices"
	"time"

	"authd/cluster/keyring"
	"authd/internal/leader/job"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// A secretJob creates the platform's secrets, and encrypts all private keys and secrets anew after a
// rotation of the key-encryption key.
type secretJob struct {
	term    *job.Term
	keyring Keyring
	keks    keys.KEKStore
	random  io.Reader

	resealCursor state.ID // the next domain to reseal
}

// renewSecrets creates the secrets that are missing or due, and returns the time until the next
// round.
func (j *secretJob) renewSecrets(st state.State) time.Duration {
	j.renewDNSCookieSecret(st)
	j.ensureRootSecret(st)
	return j.term.MaxRoundInterval
}

// ensureRootSecret proposes a root secret for the platform if it has none.
func (j *secretJob) ensureRootSecret(st state.State) {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); ok {
		return
	}
	c, err := j.keyring.NewRootSecret(j.random)
	if err != nil {
		j.term.Logger.Error("generating root secret", "error", err)
		return
	}
	j.term.Propose(keyActor, c)
}

// resealSecrets returns the platform secrets that are still encrypted under an older key-encryption
// key (KEK), each encrypted anew under the current one. It logs and skips those that it cannot
// decrypt.
func (j *secretJob) resealSecrets(st state.State) (list []state.ResealedKey) {
	for _, s := range st.Nodes().Secrets() {
		if keys.SealingKEKVersion(s.Sealed) == st.KEKVersion() {
			continue
		}
		resealed, err := keyring.Reseal(j.keks, j.random, st.KEKVersion(), keyring.SecretSealBinding(s.Name), s.Sealed)
		if err != nil {
			j.term.Logger.Error("resealing platform secret", "name", s.Name, "error", err)
			continue
		}
		resealed.Secret = s.Name
		list = append(list, resealed)
	}
	return list
}

// All nodes need the same DNS cookie secrets, so the secrets are replicated. They are not
// encrypted, because they protect only rate limits. The leader generates a new one each day, and
// the previous one stays valid. A node that does not have the newest yet treats new cookies as
// outdated, and still answers.

// renewDNSCookieSecret proposes a new DNS cookie secret if there is none or the current one is due
// for rotation.
func (j *secretJob) renewDNSCookieSecret(st state.State) {
	due := st.Nodes().CookieSecrets().NextRotationAt()
	if j.term.Now().Unix() < due {
		return
	}
	var c nodes.SetCookieSecret
	if _, err := io.ReadFull(j.random, c.Secret[:]); err != nil {
		j.term.Logger.Error("generating DNS cookie secret", "error", err)
		return
	}
	j.term.Propose(keyActor, c)
}

// To reseal a private key is to decrypt it, and encrypt it under the current key-encryption key
// (KEK). A rotation of the KEK consists of a target version and a count of the private keys that
// are not yet sealed under it. Both are replicated, so the rotation continues across leader changes
// until the count is zero.
//
// The state machine replaces a sealed key only if it has not changed since the leader decrypted it.
// The operator may delete a KEK version from the nodes' files once nothing is sealed under it, and
// every node has stored the resealed CA.
//
// This is also how a revoked DKIM key is destroyed. Revocation removes the sealed key from the
// state and from new snapshots, but it remains in the Raft log until compaction, in the last two
// snapshots, in backups, and in freed pages of the log file. Those copies become unreadable when
// their KEK is deleted. Overwriting freed pages would double the writes of a compaction, and
// guarantees nothing on flash storage.

const (
	// maxDomainsPerResealScan limits the domains that are scanned for one batch. Each takes a few
	// microseconds.
	maxDomainsPerResealScan = 5000
	// resealRetryDelay is the delay after a batch that failed or was rejected.
	resealRetryDelay = time.Second
)

// reseal continues a rotation of the key-encryption key: it encrypts a batch of the private keys
// that still use an older version anew, with the current one. It returns the time until the next
// round.
func (j *secretJob) reseal(st state.State) time.Duration {
	if st.NumKeysToReseal() == 0 {
		j.resealCursor = state.ID{}
		return j.term.MaxRoundInterval
	}
	next, ok := j.resealBatch(st, j.resealCursor)
	j.resealCursor = next
	if !ok {
		j.term.Sleep(resealRetryDelay)
	}
	return 0
}

// resealBatch proposes the next batch of private keys, encrypted anew with the current
// key-encryption key. It returns the domain at which to continue, and false if the caller should
// back off. After the last domain the cursor returns to zero, to pick up keys that changed behind
// it.
func (j *secretJob) resealBatch(st state.State, cursor state.ID) (next state.ID, ok bool) {
	if _, err := keyring.CheckKEK(st, j.keks); err != nil {
		j.term.Logger.Error("resealing private keys", "error", err)
		return cursor, false
	}
	// The root secret goes into the first batch, so that the next leader can use it to verify the
	// new KEK.
	c := state.Reseal{Keys: append(j.resealCAKey(st), j.resealSecrets(st)...)}
	scanned := 0
	for d := range st.Domains(cursor) {
		numKeys := len(slices.Collect(d.Slots()))
		if scanned == maxDomainsPerResealScan || len(c.Keys)+numKeys > state.MaxResealBatch {
			next = d.ID
			break
		}
		scanned++
		resealed, err := keyring.ResealDomainKeys(j.keks, j.random, st.KEKVersion(), d)
		if err != nil {
			j.term.Logger.Error("resealing private key", "domain", d.Name.String(), "error", err)
		}
		c.Keys = append(c.Keys, resealed...)
	}
	if len(c.Keys) == 0 {
		return next, next != (state.ID{})
	}
	results := j.term.Propose(keyActor, c)
	if len(results) != 1 || results[0].Rejection != nil {
		return cursor, false
	}
	return next, true
}

// resealCAKey returns the private key of the cluster's CA, encrypted anew with the current version
// of the key-encryption key. It returns nothing if the key already uses that version.
func (j *secretJob) resealCAKey(st state.State) []state.ResealedKey {
	a := st.Nodes().CA()
	if len(a.SealedKey) == 0 || keys.SealingKEKVersion(a.SealedKey) == st.KEKVersion() {
		return nil
	}
	resealed, err := keyring.Reseal(j.keks, j.random, st.KEKVersion(), keyring.CASealBinding(), a.SealedKey)
	if err != nil {
		j.term.Logger.Error("resealing cluster CA key", "error", err)
		return nil
	}
	return []state.ResealedKey{resealed}
}
