package domains_test

import (
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestTimelineHasKeysAndChanges(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.ConfirmStandbys(d.ID)
	h.MustDo(200, "POST", "/v1/domains/"+d.ID+"/rotate", `{"reason":"exercise"}`)
	timeline := servertest.Decode[api.DomainTimeline](h, h.MustDo(200, "GET", "/v1/domains/send.customer.example/timeline", ""))
	if !timeline.HasFullHistory || timeline.DomainID != d.ID || len(timeline.Keys) < 2 {
		t.Fatalf("timeline = %+v, want a complete one for %s with at least 2 keys", timeline, d.ID)
	}
	var last []string
	for _, e := range timeline.Changes[len(timeline.Changes)-2:] {
		last = append(last, e.Type+" "+e.Reason)
	}
	if !slices.Equal(last, []string{"key.retired exercise", "key.activated exercise"}) {
		t.Errorf("last events = %q, want key.retired and key.activated with reason exercise", last)
	}
	addresses := 0
	for _, e := range timeline.Changes {
		if e.DomainID != d.ID {
			t.Errorf("timeline has event %+v, want only events of %s", e, d.ID)
		}
		if e.ClientAddress != "" {
			addresses++
		}
	}
	readerView := servertest.Decode[api.DomainTimeline](h, h.DoAs("read", "GET", "/v1/domains/send.customer.example/timeline", ""))
	for _, e := range readerView.Changes {
		if e.ClientAddress != "" {
			t.Errorf("event for scope read = %+v, want no source address", e)
		}
	}
	if addresses == 0 || len(readerView.Changes) != len(timeline.Changes) {
		t.Errorf("admin sees %d source addresses and scope read sees %d events, want some addresses and %d events", addresses, len(readerView.Changes), len(timeline.Changes))
	}
}
