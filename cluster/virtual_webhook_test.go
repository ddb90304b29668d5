package cluster

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// inbox is a receiver of webhooks.
type inbox struct {
	mu    sync.Mutex // guards what follows
	up    bool
	took  []Delivered
	tries int
}

func (i *inbox) take(d Delivered) int {
	time.Sleep(20 * time.Millisecond)
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.tries++; !i.up {
		return 503
	}
	i.took = append(i.took, d)
	return 204
}

func (i *inbox) set(up bool) (tries int) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.up = up
	return i.tries
}

// A receiver that fails for an hour gets all events afterwards, those of one domain in order, though the leader
// dies meanwhile, and again while the receiver catches up. What comes twice has the same id.
func TestAReceiverThatWasAwayGetsEverythingInOrder(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains, rounds = 12, 8
	synctest.Test(t, func(t *testing.T) {
		v, hook := newVirtual(t, 3, hourly()), &inbox{up: true}
		leads := v.leads
		v.leads = func(c *LeaderConfig) {
			leads(c)
			c.Deliver = hook.take
		}
		v.startAll()
		seed(t, v.waitLeader())
		v.withAuthority()
		leader := v.waitLeader()
		v.say(leader, accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/", Types: []string{"domain.*"}}})
		var ids []state.ID
		for i := range domains {
			ids = append(ids, v.claim(leader, fmt.Sprintf("customer-%d.test.", i)))
		}
		for round := range rounds {
			for _, id := range ids {
				v.say(v.waitLeader(), state.PatchDomain{ID: id, Labels: &map[string]string{"round": fmt.Sprint(round)}})
			}
			switch round {
			case 0:
				time.Sleep(time.Minute)
				hook.set(false)
			case rounds / 2:
				v.replaceLeader()
			}
			time.Sleep(time.Hour / (rounds - 1))
		}
		before := hook.set(true)
		v.wait("the receiver gets events again", 3*time.Hour, func() bool { return hook.set(true) > before })
		v.replaceLeader()

		want := map[uint64]string{} // numbers of events, and their domains
		m := v.waitLeader().State()
		h, _ := m.Accounts().Webhook("h1")
		last := uint64(0)
		for e := range m.AuditLog().EventsMatching(h.Tenant, h.SubscribesToType, 0, math.MaxUint64) {
			want[e.Seq], last = e.Domain, e.Seq
		}
		v.wait("the last event", 3*time.Hour, func() bool {
			h, _ := v.waitLeader().State().Accounts().Webhook("h1")
			return h.After >= last && h.FailingSince == 0
		})
		hook.mu.Lock()
		defer hook.mu.Unlock()
		t.Logf("%d events, %d taken, %d attempts", len(want), len(hook.took), hook.tries)
		if len(want) < domains*rounds {
			t.Errorf("%d events, want %d at least", len(want), domains*rounds)
		}
		requireInOrder(t, hook.took, want)
		v.end()
	})
}

// A receiver that takes its time has no other wait.
func TestASlowReceiverDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, quick := newVirtual(t, 3, hourly()), &inbox{up: true}
		leads := v.leads
		v.leads = func(c *LeaderConfig) {
			leads(c)
			c.Deliver = func(d Delivered) int {
				if strings.HasPrefix(d.ID, "slow") {
					time.Sleep(15 * time.Second)
					return 504
				}
				return quick.take(d)
			}
		}
		v.startAll()
		seed(t, v.waitLeader())
		v.withAuthority()
		leader := v.waitLeader()
		after, _ := leader.State().AuditLog().Head()
		for _, id := range []string{"quick", "slow-1", "slow-2"} {
			v.say(leader, accounts.AddWebhook{Webhook: accounts.Webhook{ID: id, URL: "https://hooks.example/", Types: []string{"tenant.*"}, After: after}})
		}
		time.Sleep(time.Second)
		for i := range 20 {
			v.say(leader, accounts.AddTenant{ID: fmt.Sprint("t", i), Name: "x"})
			time.Sleep(time.Second)
			quick.mu.Lock()
			if got := len(quick.took); got != i+1 {
				t.Errorf("a second after event %d, %d have arrived", i+1, got)
			}
			quick.mu.Unlock()
		}
		v.end()
	})
}

// replaceLeader kills the leader, and starts its node again when another leads.
func (v *virtual) replaceLeader() {
	v.t.Helper()
	id := v.waitLeader().c.ID
	v.kill(id)
	v.waitLeader(v.others(id)...)
	v.start(id)
	v.waitLeader()
}

// requireInOrder holds what a receiver took, without what it had already, against what there was.
func requireInOrder(t *testing.T, took []Delivered, want map[uint64]string) {
	t.Helper()
	ids, last := map[string]uint64{}, map[string]uint64{}
	for _, d := range took {
		if seq, again := ids[d.ID]; again {
			if seq != d.Seq {
				t.Errorf("%s is of event %d and of %d", d.ID, seq, d.Seq)
			}
			continue
		}
		if ids[d.ID] = d.Seq; want[d.Seq] != d.Domain {
			t.Errorf("event %d is of %q, not of %q", d.Seq, want[d.Seq], d.Domain)
		}
		if d.Seq < last[d.Domain] {
			t.Errorf("%s: event %d came after %d", d.Domain, d.Seq, last[d.Domain])
		}
		last[d.Domain] = d.Seq
		delete(want, d.Seq)
	}
	for seq, domain := range want {
		t.Errorf("event %d of %s is lost", seq, domain)
	}
}
