package pages

import (
	"slices"
	"testing"
	"time"

	"authd/api"
)

// A list is checked in several goes. Each begins with the domains that the one before did not come to.
func TestCheckOfAListGoesOnWhereItStopped(t *testing.T) {
	at := func(minutes int) *api.DNSCheck {
		t := time.Unix(int64(60*minutes), 0)
		return &api.DNSCheck{At: &t}
	}
	list := []api.Domain{
		{Domain: "well", State: "verified"}, {Domain: "late", State: "pending", DNSCheck: at(5)}, {Domain: "early", State: "pending", DNSCheck: at(1)}, {Domain: "never", State: "pending"},
	}
	slices.SortFunc(list, func(a, b api.Domain) int { return checkedAt(&a).Compare(checkedAt(&b)) })
	for i, want := range []string{"never", "early", "late", "well"} {
		if list[i].Domain != want {
			t.Errorf("place %d has %s, want %s", i, list[i].Domain, want)
		}
	}
}
