package domains_test

import (
	"net/http"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestTimelineHasKeysAndChanges(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.ConfirmStandbys(d.ID)
	h.MustDo(200, "POST", "/v1/domains/"+d.ID+"/rotate", `{"reason":"exercise"}`)
	line := servertest.Decode[api.Timeline](h, h.MustDo(200, "GET", "/v1/domains/send.customer.example/timeline", ""))
	if !line.Complete || line.ID != d.ID || len(line.Keys) < 2 {
		t.Fatalf("%+v", line)
	}
	var last []string
	for _, e := range line.Changes[len(line.Changes)-2:] {
		last = append(last, e.Type+" "+e.Reason)
	}
	if !slices.Equal(last, []string{"key.retired exercise", "key.activated exercise"}) {
		t.Errorf("%q", last)
	}
	addresses := 0
	for _, e := range line.Changes {
		if e.DomainID != d.ID {
			t.Errorf("of another: %+v", e)
		}
		if e.Source != "" {
			addresses++
		}
	}
	seen := servertest.Decode[api.Timeline](h, h.As("read", "GET", "/v1/domains/send.customer.example/timeline", ""))
	for _, e := range seen.Changes {
		if e.Source != "" {
			t.Errorf("who reads sees from where it was changed: %+v", e)
		}
	}
	if addresses == 0 || len(seen.Changes) != len(line.Changes) {
		t.Errorf("an admin sees %d addresses, who reads %d of %d changes", addresses, len(seen.Changes), len(line.Changes))
	}
}

// A domain moves to another tenant, which must not read what was said of it before.
func TestTheNextTenantReadsNothingOfTheLastOne(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"tenant":"globex"}`)
	for who, want := range map[string]bool{"admin": true, "tenant:globex": false} {
		line := servertest.Decode[api.Timeline](h, h.As(who, "GET", "/v1/domains/"+d.ID+"/timeline", ""))
		if has := slices.ContainsFunc(line.Changes, func(e api.Event) bool { return e.Tenant == "acme" }); has != want || len(line.Changes) == 0 {
			t.Errorf("%s reads of acme: %t, in %d changes", who, has, len(line.Changes))
		}
	}
}
