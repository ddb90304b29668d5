package cluster

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/zone/dnsdata"
)

// A webhookReceiver is a fake webhook endpoint that can be made unavailable.
type webhookReceiver struct {
	mu        sync.Mutex // guards the fields below
	available bool
	received  []WebhookDelivery
	attempts  int
}

func (r *webhookReceiver) receive(d WebhookDelivery) int {
	time.Sleep(20 * time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts++
	if !r.available {
		return 503
	}
	r.received = append(r.received, d)
	return 204
}

func (r *webhookReceiver) setAvailable(available bool) (attempts int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.available = available
	return r.attempts
}

// A receiver that fails for an hour gets all events afterwards. The
// leader crashes once during the outage and once while the receiver catches up. A repeated delivery
// has the same ID.
func TestWebhookOutageLosesNoEvent(t *testing.T) {
	testenv.MarkSlow(t)
	const domains, rounds = 12, 8
	synctest.Test(t, func(t *testing.T) {
		sim := newSimCluster(t, 3, hourScaleTuning())
		hook := &webhookReceiver{available: true}
		sim.enableLeaderJobs()
		sim.checksInvariants = true
		sim.editLeaderConfig = func(c *LeaderConfig) {
			c.DeliverWebhook = hook.receive
		}
		sim.startAll()
		seedPlatform(t, sim.waitLeader())
		sim.installCA()
		leader := sim.waitLeader()
		sim.mustPropose(leader, accounts.AddWebhook{
			Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/", Types: []string{"domain.*"}},
		})
		var ids []state.ID
		for i := range domains {
			ids = append(ids, sim.addCNAMEDomain(leader, fmt.Sprintf("customer-%d.test.", i)))
		}
		for round := range rounds {
			for _, id := range ids {
				d, _ := sim.waitLeader().State().Domain(id)
				from := parseName(t, fmt.Sprintf("round-%d.%s", round, d.Name))
				sim.mustPropose(sim.waitLeader(), state.SetFromNames{ID: id, Names: []dnsdata.Name{from}})
			}
			switch round {
			case 0:
				time.Sleep(time.Minute)
				hook.setAvailable(false)
			case rounds / 2:
				sim.replaceLeader()
			}
			time.Sleep(time.Hour / (rounds - 1))
		}
		before := hook.setAvailable(true)
		sim.waitUntil("deliveries to resume", 3*time.Hour, func() bool { return hook.setAvailable(true) > before })
		sim.replaceLeader()

		want := map[uint64]string{} // domain of each event, by sequence number
		st := sim.waitLeader().State()
		h, _ := st.Accounts().Webhook("h1")
		last := uint64(0)
		for e := range st.AuditLog().EventsAfter(0) {
			if h.SubscribesToType(e.Type) {
				want[e.Seq], last = e.Domain, e.Seq
			}
		}
		sim.waitUntil("the last event", 3*time.Hour, func() bool {
			h, _ := sim.waitLeader().State().Accounts().Webhook("h1")
			return h.DeliveredThrough() >= last && h.FailingSince == 0
		})
		hook.mu.Lock()
		defer hook.mu.Unlock()
		t.Logf("%d events, %d received, %d attempts", len(want), len(hook.received), hook.attempts)
		if len(want) < domains*rounds {
			t.Errorf("%d events, want at least %d", len(want), domains*rounds)
		}
		wantDelivered(t, hook.received, want)
		sim.shutdown()
	})
}

func TestSlowWebhookDoesNotDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimCluster(t, 3, hourScaleTuning())
		fast := &webhookReceiver{available: true}
		sim.enableLeaderJobs()
		sim.checksInvariants = true
		sim.editLeaderConfig = func(c *LeaderConfig) {
			c.DeliverWebhook = func(d WebhookDelivery) int {
				if strings.HasPrefix(d.ID, "slow") {
					time.Sleep(15 * time.Second)
					return 504
				}
				return fast.receive(d)
			}
		}
		sim.startAll()
		seedPlatform(t, sim.waitLeader())
		sim.installCA()
		leader := sim.waitLeader()
		after, _ := leader.State().AuditLog().Head()
		for _, id := range []string{"quick", "slow-1", "slow-2"} {
			sim.mustPropose(leader, accounts.AddWebhook{
				Webhook: accounts.Webhook{
					ID:               id,
					URL:              "https://hooks.example/",
					Types:            []string{"tenant.*"},
					LastDeliveredSeq: after,
				},
			})
		}
		time.Sleep(time.Second)
		sim.mustPropose(leader, accounts.AddTenant{ID: "t"})
		for i := range 20 {
			sim.mustPropose(leader, accounts.PatchTenant{ID: "t", Name: new(fmt.Sprint(i))})
			time.Sleep(time.Second)
			fast.mu.Lock()
			if got := len(fast.received); got != i+1 {
				t.Errorf("a second after event %d, the fast receiver has %d events, want %d", i+1, got, i+1)
			}
			fast.mu.Unlock()
		}
		sim.shutdown()
	})
}

// replaceLeader kills the leader, and restarts it once another node has been elected.
func (sim *simCluster) replaceLeader() {
	sim.t.Helper()
	id := sim.waitLeader().config.ID
	sim.kill(id)
	sim.waitLeader(sim.memberIDsExcept(id)...)
	sim.start(id)
	sim.waitLeader()
}

// wantDelivered checks that received contains every event in want, ignoring duplicates. It empties want.
func wantDelivered(t *testing.T, received []WebhookDelivery, want map[uint64]string) {
	t.Helper()
	ids := map[string]uint64{}
	for _, d := range received {
		if seq, duplicate := ids[d.ID]; duplicate {
			if seq != d.Seq {
				t.Errorf("delivery ID %s was used for events %d and %d", d.ID, seq, d.Seq)
			}
			continue
		}
		ids[d.ID] = d.Seq
		if want[d.Seq] != d.Domain {
			t.Errorf("event %d has domain %q, want %q", d.Seq, d.Domain, want[d.Seq])
		}
		delete(want, d.Seq)
	}
	for seq, domain := range want {
		t.Errorf("event %d of %s was never delivered", seq, domain)
	}
}
