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
	"authd/zone"
)

// propagation is the proof that every serving node answers with a new key's record. Each node
// says over the node link that it has applied the change, and that a restart would not lose
// it. Then the leader asks the node's DNS listener over TCP, and must get the record. If a
// node cannot be reached, the new keys wait for it, however long that takes.
//
// What the node says is not enough, because its listener may belong to another process. A
// node whose listeners are closed is not asked over DNS: it opens them only when it has
// caught up. No node answers for a domain that is not proven, so there the first half of the
// proof is all.
//
// Secondaries are asked over DNS alone, each for the keys that it has. Only an emergency goes on without one, after
// ten minutes. If the nodes are hidden, one secondary must answer all the same.
type propagationChecker struct {
	term *term

	// mu guards waits.
	mu    sync.Mutex
	waits map[propagationKey]PropagationWait
}

type propagationKey struct {
	domain state.ID
	key    uint32
	node   string
}

// PropagationWait is a key's record that a node has not been seen to answer.
type PropagationWait struct {
	Domain state.ID `cbor:"1,keyasint"`
	Key    uint32   `cbor:"2,keyasint"`
	Node   string   `cbor:"3,keyasint"`
	Since  int64    `cbor:"4,keyasint"` // seconds since 1970
	Reason string   `cbor:"5,keyasint"`
}

// pass asks every serving node and secondary about standbys that were published by an index. It returns those that
// all of them answer, by "". Emergencies that waited long enough for secondaries are by the names of these.
func (p *propagationChecker) checkKeys(ctx context.Context, batch taskBatch) map[string][]state.DueTask {
	st := p.term.Node.State()
	records, tasks := p.expectedRecords(st, batch.tasks)
	waits := make([]map[string]string, len(tasks)) // why, by node
	for i := range waits {
		waits[i] = make(map[string]string)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	addWaits := func(node string, problems []string) {
		mu.Lock()
		defer mu.Unlock()
		for i, problem := range problems {
			if problem != "" {
				waits[i][node] = problem
			}
		}
	}
	for _, member := range p.term.Serving.List() {
		wg.Go(func() { addWaits(member.ID, p.checkNode(ctx, member, batch.index, records)) })
	}
	for _, s := range p.term.secondaries.queriedSecondaries(st) {
		wg.Go(func() { addWaits(secondaryLabel(s.Name), p.checkSecondary(ctx, s, records)) })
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

// lacking says which node or secondary does not answer with records that were published by an index; empty: all do.
func (p *propagationChecker) checkRecords(ctx context.Context, index uint64, records []expectedRecord) string {
	for _, member := range p.term.Serving.List() {
		if problem := strings.Join(p.checkNode(ctx, member, index, records), ""); problem != "" {
			return member.ID + ": " + problem
		}
	}
	for _, s := range p.term.secondaries.queriedSecondaries(p.term.Node.State()) {
		if problem := strings.Join(p.checkSecondary(ctx, s, records), ""); problem != "" {
			return secondaryLabel(s.Name) + ": " + problem
		}
	}
	return ""
}

// goesOn says whether a key is confirmed although some hold it. It is if these are secondaries, and an emergency
// has waited long enough for them; without names them.
func (p *propagationChecker) canConfirm(st state.State, t state.DueTask, waits map[string]string) (skipped string, ok bool) {
	if len(waits) == 0 {
		return "", true
	}
	names := slices.Sorted(maps.Keys(waits))
	if slices.ContainsFunc(names, func(node string) bool { return !strings.HasPrefix(node, secondaryLabel("")) }) {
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

// receiversSee says whether anybody whom resolvers ask answers a domain's new key. If the nodes are hidden, that is a secondary.
func isVisibleToResolvers(st state.State, d *state.Domain, waits map[string]string) bool {
	if !st.PlatformConfig().NodesHidden() {
		return true
	}
	for s := range st.PlatformConfig().Secondaries() {
		if _, waiting := waits[secondaryLabel(s.Name)]; s.MayBeQueried() && s.ServesKeys(d.Mode) && !waiting {
			return true
		}
	}
	return false
}

// secondaryNode is how a secondary is named beside nodes. No node's ID has a space.
func secondaryLabel(name string) string { return "secondary " + name }

// record is a record that a DNS listener should answer. The name is empty if the domain is
// not proven yet: then no listener is asked for it.
type expectedRecord struct {
	name   zone.Name
	text   string
	domain *state.Domain // so that each secondary is asked for what it has; nil: the record is in a platform zone
}

func (p *propagationChecker) expectedRecords(st state.State, tasks []state.DueTask) (list []expectedRecord, pending []state.DueTask) {
	for _, t := range tasks {
		d, ok := st.Domain(t.Domain)
		if !ok {
			continue
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(t.Step.KeyID)
		if !ok || !ring.NeedsConfirmation(k) {
			continue
		}
		rec := expectedRecord{text: k.Payload, domain: d}
		if name, err := d.KeyName(k); err == nil && (d.Mode == zone.ModeCNAME || d.VerifiedAt != 0) {
			rec.name = name
		}
		list, pending = append(list, rec), append(pending, t)
	}
	return list, pending
}

// ask asks one node. For each question it returns what is wrong with the node's answer, or an
// empty text.
func (p *propagationChecker) checkNode(ctx context.Context, member cluster.Member, index uint64, records []expectedRecord) []string {
	problems := make([]string, len(records))
	failAll := func(err error) []string {
		for i := range problems {
			problems[i] = err.Error()
		}
		return problems
	}
	server, err := p.term.Serving.ConfirmApplied(ctx, member, index)
	switch {
	case err != nil:
		return failAll(err)
	case server == "":
		return problems // its listeners are closed, and open only once it is as far as its peers
	}
	if err := p.checkListener(ctx, server, records, func(rec expectedRecord) bool { return rec.name != "" }, problems); err != nil {
		return failAll(err)
	}
	return problems
}

// askSecondary is ask for a secondary. Each of its addresses must answer, because other servers may be behind them.
func (p *propagationChecker) checkSecondary(ctx context.Context, s *platform.Secondary, records []expectedRecord) []string {
	problems := make([]string, len(records))
	shouldServe := func(rec expectedRecord) bool {
		return rec.name != "" && (rec.domain == nil || s.ServesKeys(rec.domain.Mode)) && !slices.ContainsFunc(s.PendingZones, rec.name.In)
	}
	for _, address := range s.Addresses {
		server := netip.AddrPortFrom(address, SecondaryPort).String()
		if err := p.checkListener(ctx, server, records, shouldServe, problems); err != nil {
			for i, rec := range records {
				if shouldServe(rec) {
					problems[i] = err.Error()
				}
			}
		}
	}
	return problems
}

// askListener asks a DNS server for some of the records, and notes what is wrong with its answers.
func (p *propagationChecker) checkListener(ctx context.Context, server string, records []expectedRecord, include func(expectedRecord) bool, problems []string) error {
	var names []zone.Name
	var indexes []int
	for i, rec := range records {
		if include(rec) {
			names, indexes = append(names, rec.name), append(indexes, i)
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
			problems[indexes[j]] = fmt.Sprintf("%s answers %s", server, t.Problem)
		case t.Text != records[indexes[j]].text:
			problems[indexes[j]] = fmt.Sprintf("%s answers another record", server)
		}
	}
	return nil
}

// note keeps which keys wait for which nodes, and since when.
func (p *propagationChecker) updateWaits(tasks []state.DueTask, waits []map[string]string) {
	now := p.term.Now().Unix()
	st := p.term.Node.State()
	relevant := make(map[string]bool) // who is waited for
	for _, member := range p.term.Serving.List() {
		relevant[member.ID] = true
	}
	for _, s := range p.term.secondaries.queriedSecondaries(st) {
		relevant[secondaryLabel(s.Name)] = true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.waits
	p.waits = make(map[propagationKey]PropagationWait)
	checked := make(map[propagationKey]bool) // without a node
	for i, t := range tasks {
		checked[propagationKey{domain: t.Domain, key: t.Step.KeyID}] = true
		for node, problem := range waits[i] {
			w := PropagationWait{Domain: t.Domain, Key: t.Step.KeyID, Node: node, Since: now, Reason: problem}
			if prev, ok := old[propagationKey{t.Domain, t.Step.KeyID, node}]; ok {
				w.Since = prev.Since
			}
			p.waits[propagationKey{t.Domain, t.Step.KeyID, node}] = w
		}
	}
	for key, w := range old { // keys that this round did not ask about
		if !checked[propagationKey{domain: key.domain, key: key.key}] {
			p.waits[key] = w
		}
	}
	maps.DeleteFunc(p.waits, func(key propagationKey, _ PropagationWait) bool { // no longer waited for
		d, ok := st.Domain(key.domain)
		if !ok || !relevant[key.node] {
			return true
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(key.key)
		return !ok || !ring.NeedsConfirmation(k)
	})
}

// waiting lists the keys that wait, and for which node: of one domain, or of all if id is the
// zero ID.
func (p *propagationChecker) listWaits(id state.ID) []PropagationWait {
	p.mu.Lock()
	defer p.mu.Unlock()
	var list []PropagationWait
	for key, w := range p.waits {
		if id == (state.ID{}) || key.domain == id {
			list = append(list, w)
		}
	}
	slices.SortFunc(list, func(a, p PropagationWait) int {
		return cmp.Or(slices.Compare(a.Domain[:], p.Domain[:]), cmp.Compare(a.Key, p.Key), cmp.Compare(a.Node, p.Node))
	})
	return list
}

// reason describes the keys that wait, for the check "rotation".
func (p *propagationChecker) waitSummary() string {
	list := p.listWaits(state.ID{})
	if len(list) == 0 {
		return ""
	}
	oldest := slices.MinFunc(list, func(a, p PropagationWait) int { return cmp.Compare(a.Since, p.Since) })
	return fmt.Sprintf("%d standby keys wait: for %s since %s: %s", len(list), oldest.Node, time.Unix(oldest.Since, 0).UTC().Format(time.RFC3339), oldest.Reason)
}
