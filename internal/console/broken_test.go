package console

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/webui/webuitest"
)

func TestWhoseDNSBroke(t *testing.T) {
	var seen []api.Event // the latest is the first
	at := func(hours int, domain, kind string, d api.DomainEvent) {
		data, err := json.Marshal(d)
		if err != nil {
			t.Fatal(err)
		}
		seen = append(seen, api.Event{Time: webuitest.Now().Add(-time.Duration(hours) * time.Hour), Type: kind, Domain: domain, DomainID: domain, Actor: "dns-checks", Data: data})
	}
	at(1, "back", "domain.dns_changed", api.DomainEvent{State: "verified"})
	at(2, "silent", "domain.degraded", api.DomainEvent{State: "degraded", Unresolvable: true})
	at(3, "back", "domain.verified", api.DomainEvent{State: "verified"})
	at(4, "new", "domain.verified", api.DomainEvent{State: "verified", Missing: []string{"links.new"}})
	at(5, "new", "domain.dns_changed", api.DomainEvent{State: "pending", Missing: []string{"k1.new", "links.new"}})
	at(6, "twice", "domain.lost", api.DomainEvent{State: "lost", Wrong: []string{"k1.twice"}})
	at(7, "back", "domain.degraded", api.DomainEvent{State: "degraded", Missing: []string{"k1.back"}})
	at(8, "twice", "domain.degraded", api.DomainEvent{State: "degraded", Missing: []string{"k1.twice"}})
	at(9, "one-record", "domain.dns_changed", api.DomainEvent{State: "verified", Missing: []string{"links.one-record"}})
	at(10, "well", "domain.verified", api.DomainEvent{State: "verified"})
	var got []string
	for _, r := range brokenSince(webuitest.Now(), seen) {
		var what strings.Builder
		for _, piece := range r.Description {
			what.WriteString(piece.Text)
		}
		now := "still"
		if r.RepairedAt != nil {
			now = "repaired " + webuitest.Now().Sub(*r.RepairedAt).String() + " ago"
		}
		got = append(got, fmt.Sprintf("%s: %s; %s", r.Domain, what.String(), now))
	}
	want := []string{
		"silent: Degraded, its name servers do not answer; still",
		"twice: Lost, and signs no more, wrong k1.twice; still",
		"back: Degraded, missing k1.back; repaired 3h0m0s ago",
		"one-record: The customer's DNS changed, missing links.one-record; still",
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
