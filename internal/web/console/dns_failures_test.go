package console

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/web/webui/webuitest"
)

func TestFindDNSFailures(t *testing.T) {
	const eventType = "domain.problems_changed"
	var events []api.Event // newest first
	addEvent := func(hoursAgo int, domain string, status api.DomainStatus, problems ...string) {
		d := api.Change{After: map[string]string{"status": string(status), "problems": strings.Join(problems, ", ")}}
		if hoursAgo <= 10 {
			d.After["verified_at"] = webuitest.Now().Add(-10 * time.Hour).Format(time.RFC3339)
		}
		data, err := json.Marshal(d)
		if err != nil {
			t.Fatal(err)
		}
		events = append(events, api.Event{
			Time:     webuitest.Now().Add(-time.Duration(hoursAgo) * time.Hour),
			Type:     eventType,
			Domain:   domain,
			DomainID: domain,
			Actor:    "dns-checks",
			Data:     data,
		})
	}
	addEvent(1, "back", api.StatusReady)
	addEvent(2, "twice", api.StatusNeedsOperator, "outbound_dns_blocked")
	addEvent(3, "back", api.StatusWaiting, "old_answer_cached")
	addEvent(6, "twice", api.StatusNeedsCustomer, "value_outdated")
	addEvent(7, "back", api.StatusNeedsCustomer, "record_missing")
	addEvent(8, "twice", api.StatusNeedsCustomer, "record_missing")
	addEvent(9, "well", api.StatusReady)
	addEvent(10, "new", api.StatusNeedsCustomer, "record_missing")
	addEvent(11, "new", api.StatusNeedsCustomer, "name_too_short")
	var got []string
	for _, r := range findDNSFailures(webuitest.Now(), events) {
		problems := strings.Split(r.Description, ". ")[1]
		status := "still"
		if r.RepairedAt != nil {
			status = "repaired " + webuitest.Now().Sub(*r.RepairedAt).String() + " ago"
		}
		got = append(got, fmt.Sprintf("%s: %s; %s", r.Domain, problems, status))
	}
	want := []string{
		"twice: Its problems are now value_outdated; still",
		"back: Its problems are now record_missing; repaired 3h0m0s ago",
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("findDNSFailures() =\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
