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

func TestFindDNSFailures(t *testing.T) {
	var events []api.Event // newest first
	addEvent := func(hoursAgo int, domain, eventType string, d api.DomainEvent) {
		data, err := json.Marshal(d)
		if err != nil {
			t.Fatal(err)
		}
		events = append(events, api.Event{Time: webuitest.Now().Add(-time.Duration(hoursAgo) * time.Hour), Type: eventType, Domain: domain, DomainID: domain, Actor: "dns-checks", Data: data})
	}
	addEvent(1, "back", "domain.dns_changed", api.DomainEvent{State: api.DomainVerified})
	addEvent(2, "silent", "domain.degraded", api.DomainEvent{State: api.DomainDegraded, Unresolvable: true})
	addEvent(3, "back", "domain.verified", api.DomainEvent{State: api.DomainVerified})
	addEvent(4, "new", "domain.verified", api.DomainEvent{State: api.DomainVerified, MissingRecordNames: []string{"links.new"}})
	addEvent(5, "new", "domain.dns_changed", api.DomainEvent{State: api.DomainPending, MissingRecordNames: []string{"k1.new", "links.new"}})
	addEvent(6, "twice", "domain.lost", api.DomainEvent{State: api.DomainRecordsLost, IncorrectRecordNames: []string{"k1.twice"}})
	addEvent(7, "back", "domain.degraded", api.DomainEvent{State: api.DomainDegraded, MissingRecordNames: []string{"k1.back"}})
	addEvent(8, "twice", "domain.degraded", api.DomainEvent{State: api.DomainDegraded, MissingRecordNames: []string{"k1.twice"}})
	addEvent(9, "one-record", "domain.dns_changed", api.DomainEvent{State: api.DomainVerified, MissingRecordNames: []string{"links.one-record"}})
	addEvent(10, "well", "domain.verified", api.DomainEvent{State: api.DomainVerified})
	var got []string
	for _, r := range findDNSFailures(webuitest.Now(), events) {
		var description strings.Builder
		for _, part := range r.Description {
			description.WriteString(part.Text)
		}
		status := "still"
		if r.RepairedAt != nil {
			status = "repaired " + webuitest.Now().Sub(*r.RepairedAt).String() + " ago"
		}
		got = append(got, fmt.Sprintf("%s: %s; %s", r.Domain, description.String(), status))
	}
	want := []string{
		"silent: Degraded, name servers unreachable; still",
		"twice: Lost, signing stopped, incorrect k1.twice; still",
		"back: Degraded, missing k1.back; repaired 3h0m0s ago",
		"one-record: Customer's DNS changed, missing links.one-record; still",
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("findDNSFailures() =\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
