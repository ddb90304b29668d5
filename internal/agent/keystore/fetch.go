package keystore

import (
	"context"
	"net/http"
	"reflect"

	"authd/api"
)

// A keyFetch is a request to the nodes that is in progress. All callers with the same query wait
// for it.
type keyFetch struct {
	logIndex uint64        // of the feed when the request began
	done     chan struct{} // closed once result or err is set
	stored   chan struct{} // closed later, because mail must not wait for the disk
	result   *KeySet
	err      error
}

// startFetch starts fetching the key set for q, or returns the fetch that is already in progress.
func (s *Store) startFetch(q Query) *keyFetch {
	g := s.replica.current()
	logIndex := g.position.Load().LogIndex
	s.mu.Lock()
	defer s.mu.Unlock()
	// The reply to an earlier request may have a key that the feed has dropped since.
	if f := s.inFlight[q]; f != nil && f.logIndex == logIndex {
		return f
	}
	f := &keyFetch{logIndex: logIndex, done: make(chan struct{}), stored: make(chan struct{})}
	s.inFlight[q] = f
	s.fetches.Go(func() { s.runFetch(g, q, f) })
	return f
}

// runFetch asks the nodes for the key set for q, and passes the result to the callers that wait for
// f. It then stores the reply in g, if [replicaEntry.isChangedBy] finds that worth a write.
func (s *Store) runFetch(g *generation, q Query, f *keyFetch) {
	defer close(f.stored)
	requestedAt, known := s.now(), s.replica.find(q)
	minLogIndex := f.logIndex
	if current := g.lookup(q).set; current != nil { // an earlier generation may predate a restore
		minLogIndex = max(minLogIndex, current.LogIndex)
	}
	// The feed deletes the set of a stolen key or a suspended tenant. No stored set is then left to
	// compare with, so only the feed's log index shows that a reply with that key is outdated.
	isOutdated := func(lease api.Lease) bool {
		return lease.LogIndex < minLogIndex || isStaleAndOlder(lease, requestedAt, known.confirmedAt)
	}
	doc, err := s.nodes.SigningKeys(context.Background(), q.Tenant, q.FromDomain, isOutdated)
	if meansNoKeys(err) {
		doc.Lease.LogIndex = minLogIndex // a refusal has no lease, and may be older than an item that has overtaken it
	}
	set, old := newKeySet(q, doc, doc.Lease, requestedAt).prepare(), s.replica.lookup(q)
	f.err = err
	if err == nil {
		f.result = set
	}
	s.mu.Lock()
	if s.inFlight[q] == f {
		delete(s.inFlight, q)
	}
	if len(s.fetchedAt) >= maxRequestedSets {
		clear(s.fetchedAt)
	}
	if old.set != nil {
		s.fetchedAt[q] = requestedAt
	}
	s.mu.Unlock()
	close(f.done)

	if !isAnswer(err) || !old.isChangedBy(set) {
		return
	}
	select {
	case s.pendingWrites <- struct{}{}:
		// An error makes g fail, and the agent then lists the feed again.
		_ = g.update(func(tx *replicaTx) error { return tx.applyReply(set, old) })
		<-s.pendingWrites
	default:
	}
}

// meansNoKeys reports whether err is a node's final answer that a query has no keys.
func meansNoKeys(err error) bool {
	return api.HasStatus(err, http.StatusNotFound) || api.HasCode(err, api.CodeSendingTenantRequired)
}

// isAnswer reports whether a request for keys that ended with err got a definite answer from a
// node: either the keys, or the statement that there are none.
func isAnswer(err error) bool { return err == nil || meansNoKeys(err) }

// isChangedBy reports whether the agent should write a node's reply to disk in place of the stored
// entry e. It should if the reply differs from e, if e is marked for refetch, or if the reply is so
// much newer that it usefully renews the lease.
func (e replicaEntry) isChangedBy(reply *KeySet) bool {
	if e.set == nil { // A sender can put any name in From:, so only names that have keys are stored.
		return e.needsRefetch || reply.HasKeys()
	}
	doc := e.set.Doc
	doc.PrivateKey, doc.Selectors = reply.Doc.PrivateKey, reply.Doc.Selectors // whose format may differ
	isSame := e.set.hasSameKeys(reply) && reflect.DeepEqual(doc, reply.Doc)
	return e.needsRefetch || !isSame || reply.ConfirmedAt.Sub(e.confirmedAt) > revalidateAge/2
}

// applyReply stores a node's reply to a request for one key set, unless the agent already has newer
// data. The entry old is what the agent's copy of the keys had for the query when the reply
// arrived.
func (tx *replicaTx) applyReply(reply *KeySet, old replicaEntry) error {
	r, stored, err := tx.get(reply.Query)
	switch {
	case err != nil:
		return err
	case reply.LogIndex < tx.g.position.Load().LogIndex:
		return nil // the reply may lack a change that the feed has announced, and will not repeat
	case stored != nil && stored.LogIndex > reply.LogIndex:
		return nil
	case !reply.HasKeys() && old.set == nil:
		return tx.delete(r)
	case r.bucket == listedBucket && stored.hasSameKeys(reply):
		set := *reply
		set.Owner = stored.Owner
		return tx.replace(r, listedBucket, &set)
	}
	if err := tx.makeRoom(r, reply); err != nil {
		return err
	}
	// Even a reply without keys is stored, or a lookup would fall back to older keys.
	return tx.replace(r, requestedBucket, reply)
}
