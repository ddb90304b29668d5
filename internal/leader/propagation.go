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
type propagation struct {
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
func (b *propagation) pass(ctx context.Context, c confirmation) map[string][]state.DueTask {
	m := b.term.Node.State()
	questions, tasks := b.questions(m, c.tasks)
	waits := make([]map[string]string, len(tasks)) // why, by node
	for i := range waits {
		waits[i] = make(map[string]string)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	hold := func(node string, whys []string) {
		mu.Lock()
		defer mu.Unlock()
		for i, why := range whys {
			if why != "" {
				waits[i][node] = why
			}
		}
	}
	for _, member := range b.term.Serving.List() {
		wg.Go(func() { hold(member.ID, b.ask(ctx, member, c.index, questions)) })
	}
	for _, s := range b.term.secondaries.asked(m) {
		wg.Go(func() { hold(secondaryNode(s.Name), b.askSecondary(ctx, s, questions)) })
	}
	wg.Wait()
	passed := make(map[string][]state.DueTask)
	for i, t := range tasks {
		if without, ok := b.goesOn(m, t, waits[i]); ok {
			passed[without] = append(passed[without], t)
		}
	}
	b.note(tasks, waits)
	return passed
}

// lacking says which node or secondary does not answer with records that were published by an index; empty: all do.
func (b *propagation) lacking(ctx context.Context, index uint64, records []record) string {
	for _, member := range b.term.Serving.List() {
		if why := strings.Join(b.ask(ctx, member, index, records), ""); why != "" {
			return member.ID + ": " + why
		}
	}
	for _, s := range b.term.secondaries.asked(b.term.Node.State()) {
		if why := strings.Join(b.askSecondary(ctx, s, records), ""); why != "" {
			return secondaryNode(s.Name) + ": " + why
		}
	}
	return ""
}

// goesOn says whether a key is confirmed although some hold it. It is if these are secondaries, and an emergency
// has waited long enough for them; without names them.
func (b *propagation) goesOn(m state.State, t state.DueTask, waits map[string]string) (without string, ok bool) {
	if len(waits) == 0 {
		return "", true
	}
	names := slices.Sorted(maps.Keys(waits))
	if slices.ContainsFunc(names, func(node string) bool { return !strings.HasPrefix(node, secondaryNode("")) }) {
		return "", false
	}
	d, ok := m.Domain(t.Domain)
	if !ok {
		return "", false
	}
	ring := d.Ring()
	k, ok := ring.KeyByID(t.Step.KeyID)
	return strings.Join(names, ", "), ok && ring.PendingSwitch[k.Algorithm].IsEmergency() && b.term.over(d.Name.Host(), emergencyCopy, k.CreatedAt) && receiversSee(m, d, waits)
}

// receiversSee says whether anybody whom resolvers ask answers a domain's new key. If the nodes are hidden, that is a secondary.
func receiversSee(m state.State, d *state.Domain, waits map[string]string) bool {
	if !m.PlatformConfig().NodesHidden() {
		return true
	}
	for s := range m.PlatformConfig().Secondaries() {
		if _, waits := waits[secondaryNode(s.Name)]; s.MayBeQueried() && s.ServesKeys(d.Mode) && !waits {
			return true
		}
	}
	return false
}

// secondaryNode is how a secondary is named beside nodes. No node's ID has a space.
func secondaryNode(name string) string { return "secondary " + name }

// record is a record that a DNS listener should answer. The name is empty if the domain is
// not proven yet: then no listener is asked for it.
type record struct {
	name zone.Name
	text string
	of   *state.Domain // so that each secondary is asked for what it has; nil: the record is in a platform zone
}

func (b *propagation) questions(m state.State, tasks []state.DueTask) (list []record, of []state.DueTask) {
	for _, t := range tasks {
		d, ok := m.Domain(t.Domain)
		if !ok {
			continue
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(t.Step.KeyID)
		if !ok || !ring.NeedsConfirmation(k) {
			continue
		}
		q := record{text: k.Payload, of: d}
		if name, err := d.KeyName(k); err == nil && (d.Mode == zone.ModeCNAME || d.VerifiedAt != 0) {
			q.name = name
		}
		list, of = append(list, q), append(of, t)
	}
	return list, of
}

// ask asks one node. For each question it returns what is wrong with the node's answer, or an
// empty text.
func (b *propagation) ask(ctx context.Context, member cluster.Member, index uint64, questions []record) []string {
	whys := make([]string, len(questions))
	all := func(err error) []string {
		for i := range whys {
			whys[i] = err.Error()
		}
		return whys
	}
	server, err := b.term.Serving.ConfirmApplied(ctx, member, index)
	switch {
	case err != nil:
		return all(err)
	case server == "":
		return whys // its listeners are closed, and open only once it is as far as its peers
	}
	if err := b.askListener(ctx, server, questions, func(q record) bool { return q.name != "" }, whys); err != nil {
		return all(err)
	}
	return whys
}

// askSecondary is ask for a secondary. Each of its addresses must answer, because other servers may be behind them.
func (b *propagation) askSecondary(ctx context.Context, s *platform.Secondary, questions []record) []string {
	whys := make([]string, len(questions))
	has := func(q record) bool {
		return q.name != "" && (q.of == nil || s.ServesKeys(q.of.Mode)) && !slices.ContainsFunc(s.PendingZones, q.name.In)
	}
	for _, address := range s.Addresses {
		server := netip.AddrPortFrom(address, SecondaryPort).String()
		if err := b.askListener(ctx, server, questions, has, whys); err != nil {
			for i, q := range questions {
				if has(q) {
					whys[i] = err.Error()
				}
			}
		}
	}
	return whys
}

// askListener asks a DNS server for some of the records, and notes what is wrong with its answers.
func (b *propagation) askListener(ctx context.Context, server string, questions []record, which func(record) bool, whys []string) error {
	var names []zone.Name
	var of []int
	for i, q := range questions {
		if which(q) {
			names, of = append(names, q.name), append(of, i)
		}
	}
	if len(names) == 0 {
		return nil
	}
	answers, err := b.term.QueryTXT(ctx, server, names)
	if err != nil {
		return err
	}
	for j, t := range answers {
		switch {
		case t.Problem != "":
			whys[of[j]] = fmt.Sprintf("%s answers %s", server, t.Problem)
		case t.Text != questions[of[j]].text:
			whys[of[j]] = fmt.Sprintf("%s answers another record", server)
		}
	}
	return nil
}

// note keeps which keys wait for which nodes, and since when.
func (b *propagation) note(tasks []state.DueTask, waits []map[string]string) {
	now := b.term.Now().Unix()
	m := b.term.Node.State()
	counts := make(map[string]bool) // who is waited for
	for _, member := range b.term.Serving.List() {
		counts[member.ID] = true
	}
	for _, s := range b.term.secondaries.asked(m) {
		counts[secondaryNode(s.Name)] = true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	before := b.waits
	b.waits = make(map[propagationKey]PropagationWait)
	asked := make(map[propagationKey]bool) // without a node
	for i, t := range tasks {
		asked[propagationKey{domain: t.Domain, key: t.Step.KeyID}] = true
		for node, why := range waits[i] {
			w := PropagationWait{Domain: t.Domain, Key: t.Step.KeyID, Node: node, Since: now, Reason: why}
			if known, ok := before[propagationKey{t.Domain, t.Step.KeyID, node}]; ok {
				w.Since = known.Since
			}
			b.waits[propagationKey{t.Domain, t.Step.KeyID, node}] = w
		}
	}
	for key, w := range before { // keys that this round did not ask about
		if !asked[propagationKey{domain: key.domain, key: key.key}] {
			b.waits[key] = w
		}
	}
	maps.DeleteFunc(b.waits, func(key propagationKey, _ PropagationWait) bool { // no longer waited for
		d, ok := m.Domain(key.domain)
		if !ok || !counts[key.node] {
			return true
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(key.key)
		return !ok || !ring.NeedsConfirmation(k)
	})
}

// waiting lists the keys that wait, and for which node: of one domain, or of all if id is the
// zero ID.
func (b *propagation) waiting(id state.ID) []PropagationWait {
	b.mu.Lock()
	defer b.mu.Unlock()
	var list []PropagationWait
	for key, w := range b.waits {
		if id == (state.ID{}) || key.domain == id {
			list = append(list, w)
		}
	}
	slices.SortFunc(list, func(a, b PropagationWait) int {
		return cmp.Or(slices.Compare(a.Domain[:], b.Domain[:]), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Node, b.Node))
	})
	return list
}

// reason describes the keys that wait, for the check "rotation".
func (b *propagation) reason() string {
	list := b.waiting(state.ID{})
	if len(list) == 0 {
		return ""
	}
	first := slices.MinFunc(list, func(a, b PropagationWait) int { return cmp.Compare(a.Since, b.Since) })
	return fmt.Sprintf("%d standby keys wait: for %s since %s: %s", len(list), first.Node, time.Unix(first.Since, 0).UTC().Format(time.RFC3339), first.Reason)
}
