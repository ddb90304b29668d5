package leader

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/i18n"
	"authd/zone"
)

// A propagationChecker verifies that every serving node serves a new key's record. Each node first
// confirms over the peer connection that it has durably applied the change. The leader then queries
// the node's DNS listener over TCP and must get the record. If a node is unreachable, new keys wait
// for it indefinitely.
//
// The node's confirmation alone is not enough, because another process may own its DNS port. A node
// whose listeners are closed is not queried, since it opens them only after catching up. No node
// serves an unproven delegated domain, so for such a domain the confirmation suffices.
//
// Secondaries are checked only over DNS, each for the keys that it should serve. Only an emergency
// rotation proceeds without a secondary, after ten minutes. If the nodes are hidden, at least one
// secondary must serve the key even then.
type propagationChecker struct {
	term *term

	// mu guards waits.
	mu    sync.Mutex
	waits map[propagationWaitKey]PropagationWait
}

type propagationWaitKey struct {
	domain state.ID
	keyID  uint32
	node   string
}

// A PropagationWait describes a key whose record has not yet been seen on one node or secondary.
type PropagationWait struct {
	Domain state.ID `cbor:"1,keyasint"`
	Key    uint32   `cbor:"2,keyasint"`
	Node   string   `cbor:"3,keyasint"`
	Since  int64    `cbor:"4,keyasint"` // in Unix seconds
	Reason string   `cbor:"5,keyasint"`
}

// checkKeys checks the standby keys in batch on all serving nodes and secondaries, and returns the
// tasks that may be confirmed. Those served everywhere are under the key "". Emergency keys that
// have waited long enough are under a list of the secondaries that were skipped.
func (p *propagationChecker) checkKeys(ctx context.Context, batch taskBatch) map[string][]state.DueTask {
	st := p.term.Node.State()
	records, tasks := p.expectedRecords(st, batch.tasks)
	waits := make([]map[string]error, len(tasks)) // for each task: the error, by node
	for i := range waits {
		waits[i] = make(map[string]error)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	addWaits := func(node string, errs []error) {
		mu.Lock()
		defer mu.Unlock()
		for i, err := range errs {
			if err != nil {
				waits[i][node] = err
			}
		}
	}
	for _, member := range p.term.Serving.List() {
		wg.Go(func() { addWaits(member.ID, p.checkNode(ctx, member, batch.logIndex, records)) })
	}
	for _, s := range p.term.secondaryMonitor.secondariesResolversMayQuery(st) {
		wg.Go(func() { addWaits(secondaryAsNodeLabel(s.Name), p.checkSecondary(ctx, s, records)) })
	}
	wg.Wait()
	passed := make(map[string][]state.DueTask)
	for i, t := range tasks {
		if skipped, ok := p.canConfirm(st, t, waits[i]); ok {
			passed[skipped] = append(passed[skipped], t)
		}
	}
	p.updateWaits(tasks, waits)
	return passed
}

// checkRecords checks records that were published by the given log index. It returns an error for
// the first node or secondary that does not serve them.
func (p *propagationChecker) checkRecords(ctx context.Context, index uint64, records []expectedTXTRecord) error {
	for _, member := range p.term.Serving.List() {
		if err := cmp.Or(p.checkNode(ctx, member, index, records)...); err != nil {
			return fmt.Errorf("%s: %w", member.ID, err)
		}
	}
	for _, s := range p.term.secondaryMonitor.secondariesResolversMayQuery(p.term.Node.State()) {
		if err := cmp.Or(p.checkSecondary(ctx, s, records)...); err != nil {
			return fmt.Errorf("%s: %w", secondaryAsNodeLabel(s.Name), err)
		}
	}
	return nil
}

// canConfirm reports whether a key may be confirmed, given the servers in waits that do not serve
// it yet. If there are any, they must all be secondaries, and the key must belong to an emergency
// rotation that has waited long enough. The skipped result then names them.
func (p *propagationChecker) canConfirm(st state.State, t state.DueTask, waits map[string]error) (skipped string, ok bool) {
	if len(waits) == 0 {
		return "", true
	}
	names := slices.Sorted(maps.Keys(waits))
	if slices.ContainsFunc(names, func(node string) bool { return !strings.HasPrefix(node, secondaryAsNodeLabel("")) }) {
		return "", false
	}
	d, ok := st.Domain(t.Domain)
	if !ok {
		return "", false
	}
	ring := d.Ring()
	k, ok := ring.KeyByID(t.Step.KeyID)
	return strings.Join(names, ", "), ok && ring.PendingSwitch[k.Algorithm].IsEmergency() && p.term.waitExpired(d.Name.Host(), waitEmergencyPropagation, k.CreatedAt) && isVisibleToResolvers(st, d, waits)
}

// isVisibleToResolvers reports whether any public name server serves d's new key. If the nodes are
// hidden, that must be a secondary.
func isVisibleToResolvers(st state.State, d *state.Domain, waits map[string]error) bool {
	if !st.PlatformConfig().NodesHidden() {
		return true
	}
	for s := range st.PlatformConfig().Secondaries() {
		if _, waiting := waits[secondaryAsNodeLabel(s.Name)]; s.MayBeQueried() && s.ServesKeys(d.Mode) && !waiting {
			return true
		}
	}
	return false
}

// secondaryAsNodeLabel returns the name of a secondary for use among node IDs. It cannot collide
// with one, because node IDs contain no spaces.
func secondaryAsNodeLabel(name string) string { return "secondary " + name }

// An expectedTXTRecord is a TXT record that DNS listeners should serve. Its name is empty if the
// domain is not served yet, in which case no listener is queried for it.
type expectedTXTRecord struct {
	name   zone.Name
	text   string
	domain *state.Domain // determines which secondaries serve it; nil for a platform zone's own record
}

// expectedRecords returns the records of the keys that still need confirmation, and the
// corresponding tasks.
func (p *propagationChecker) expectedRecords(st state.State, tasks []state.DueTask) (list []expectedTXTRecord, pending []state.DueTask) {
	for _, t := range tasks {
		d, ok := st.Domain(t.Domain)
		if !ok {
			continue
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(t.Step.KeyID)
		if !ok || !ring.AwaitsNodeConfirmation(k) {
			continue
		}
		rec := expectedTXTRecord{text: k.Payload, domain: d}
		if name, err := d.KeyRecordName(k); err == nil && (d.Mode == zone.ModeCNAME || d.VerifiedAt != 0) {
			rec.name = name
		}
		list = append(list, rec)
		pending = append(pending, t)
	}
	return list, pending
}

// checkNode checks one node. For each record it returns an error, which is nil if the node serves
// the record.
func (p *propagationChecker) checkNode(ctx context.Context, member cluster.Member, index uint64, records []expectedTXTRecord) []error {
	errs := make([]error, len(records))
	failAll := func(err error) []error {
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	server, err := p.term.Serving.ConfirmApplied(ctx, member, index)
	switch {
	case err != nil:
		return failAll(err)
	case server == "":
		return errs // its listeners are closed, and open only after it has caught up
	}
	if err := p.checkListener(ctx, server, records, func(rec expectedTXTRecord) bool { return rec.name != "" }, errs); err != nil {
		return failAll(err)
	}
	return errs
}

// checkSecondary is like checkNode, for a secondary. Every address must answer, because each may
// belong to a different server.
func (p *propagationChecker) checkSecondary(ctx context.Context, s *platform.Secondary, records []expectedTXTRecord) []error {
	errs := make([]error, len(records))
	shouldServe := func(rec expectedTXTRecord) bool {
		return rec.name != "" && (rec.domain == nil || s.ServesKeys(rec.domain.Mode)) && !slices.ContainsFunc(s.ZonesNotYetLoaded, rec.name.In)
	}
	for _, address := range s.Addresses {
		server := netip.AddrPortFrom(address, SecondaryPort).String()
		if err := p.checkListener(ctx, server, records, shouldServe, errs); err != nil {
			for i, rec := range records {
				if shouldServe(rec) {
					errs[i] = err
				}
			}
		}
	}
	return errs
}

// checkListener queries server for the records selected by include, and stores an error in errs
// for each wrong answer.
func (p *propagationChecker) checkListener(ctx context.Context, server string, records []expectedTXTRecord, include func(expectedTXTRecord) bool, errs []error) error {
	var names []zone.Name
	var indexes []int
	for i, rec := range records {
		if include(rec) {
			names = append(names, rec.name)
			indexes = append(indexes, i)
		}
	}
	if len(names) == 0 {
		return nil
	}
	answers, err := p.term.QueryTXT(ctx, server, names)
	if err != nil {
		return err
	}
	for j, t := range answers {
		switch {
		case t.Problem != "":
			errs[indexes[j]] = fmt.Errorf("%s returns %s", server, t.Problem)
		case t.Text != records[indexes[j]].text:
			errs[indexes[j]] = fmt.Errorf("%s returns a different record", server)
		}
	}
	return nil
}

// updateWaits records which keys are waiting for which servers, and since when.
func (p *propagationChecker) updateWaits(tasks []state.DueTask, waits []map[string]error) {
	now := p.term.Now().Unix()
	st := p.term.Node.State()
	relevant := make(map[string]bool) // servers that keys must wait for
	for _, member := range p.term.Serving.List() {
		relevant[member.ID] = true
	}
	for _, s := range p.term.secondaryMonitor.secondariesResolversMayQuery(st) {
		relevant[secondaryAsNodeLabel(s.Name)] = true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.waits
	p.waits = make(map[propagationWaitKey]PropagationWait)
	checked := make(map[propagationWaitKey]bool) // keys without the node field
	for i, t := range tasks {
		checked[propagationWaitKey{domain: t.Domain, keyID: t.Step.KeyID}] = true
		for node, err := range waits[i] {
			w := PropagationWait{Domain: t.Domain, Key: t.Step.KeyID, Node: node, Since: now, Reason: err.Error()}
			if prev, ok := old[propagationWaitKey{t.Domain, t.Step.KeyID, node}]; ok {
				w.Since = prev.Since
			}
			p.waits[propagationWaitKey{t.Domain, t.Step.KeyID, node}] = w
		}
	}
	for key, w := range old {
		// Keep the waits of keys that this round did not check.
		if !checked[propagationWaitKey{domain: key.domain, keyID: key.keyID}] {
			p.waits[key] = w
		}
	}
	maps.DeleteFunc(p.waits, func(key propagationWaitKey, _ PropagationWait) bool {
		// Drop the waits that no longer apply.
		d, ok := st.Domain(key.domain)
		if !ok || !relevant[key.node] {
			return true
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(key.keyID)
		return !ok || !ring.AwaitsNodeConfirmation(k)
	})
}

// listWaits returns the sorted waits of one domain, or of all domains if id is zero.
func (p *propagationChecker) listWaits(id state.ID) []PropagationWait {
	p.mu.Lock()
	defer p.mu.Unlock()
	var list []PropagationWait
	for key, w := range p.waits {
		if id == (state.ID{}) || key.domain == id {
			list = append(list, w)
		}
	}
	slices.SortFunc(list, func(a, b PropagationWait) int {
		return cmp.Or(slices.Compare(a.Domain[:], b.Domain[:]), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Node, b.Node))
	})
	return list
}

// waitSummary describes the waiting keys for the "rotation_blocked" issue, or returns "" if there are none.
func (p *propagationChecker) waitSummary() string {
	list := p.listWaits(state.ID{})
	if len(list) == 0 {
		return ""
	}
	oldest := slices.MinFunc(list, func(a, b PropagationWait) int { return cmp.Compare(a.Since, b.Since) })
	return fmt.Sprintf("propagation of %s is pending; the oldest has waited for %s since %s: %s",
		i18n.FormatCount(len(list), "standby key"), oldest.Node, time.Unix(oldest.Since, 0).UTC().Format(time.RFC3339), oldest.Reason)
}
