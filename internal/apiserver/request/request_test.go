package request

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/zone/dnsdata"
)

// The hash of an audit event covers the exact text of its data, so that must not be normalized.
func TestMarshalWritesNullOnlyForPointers(t *testing.T) {
	got, err := Marshal(struct {
		List    []string
		Map     map[string]int
		Pointer *int
		Omitted int `json:",omitempty"`
		Raw     json.RawMessage
	}{Raw: []byte(`{"b":"\u003c<","a":1.0}`)})
	const want = `{"List":[],"Map":{},"Pointer":null,"Raw":{"b":"\u003c<","a":1.0}}`
	if string(got) != want || err != nil {
		t.Errorf("Marshal = %s, %v, want %s", got, err, want)
	}
}

func TestUnknownOutcomeTakesPrecedence(t *testing.T) {
	for _, other := range []error{cluster.ErrNoLeader,
		cluster.ErrWritesStopped, cluster.ErrBusy, cluster.ErrNotCommitted} {
		p := FromProposeError(fmt.Errorf("%w: %w", cluster.ErrOutcomeUnknown, other))
		if p.Code != api.CodeOutcomeUnknown {
			t.Errorf("code for an unknown outcome joined with %q = %s, want outcome_unknown", other, p.Code)
		}
		if p := FromProposeError(fmt.Errorf("writing: %w", other)); p.Code == api.CodeOutcomeUnknown {
			t.Errorf("code for %q alone = outcome_unknown, want a definite failure", other)
		}
	}
	if p := FromProposeError(errors.New("something else")); p.Code != api.CodeOutcomeUnknown {
		t.Errorf("code for an unrecognized error = %s, want outcome_unknown", p.Code)
	}
}

func TestDomainBoughtFromRegistry(t *testing.T) {
	for name, want := range map[string]string{
		"customer.example":         "customer.example",
		"mail.send.customer.co.uk": "customer.co.uk",
		"customer.duckdns.org":     "duckdns.org", // a private suffix with free subdomains
		"a.customer.github.io":     "github.io",
		"co.uk":                    "co.uk",
	} {
		n, err := dnsdata.ParseHost(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := DomainBoughtFromRegistry(n).Host(); got != want {
			t.Errorf("DomainBoughtFromRegistry(%s) = %s, want %s", name, got, want)
		}
	}
}
