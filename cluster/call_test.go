package cluster

import (
	"errors"
	"testing"
)

func TestErrorsKeepTheirKindAcrossTheLink(t *testing.T) {
	for _, kind := range []error{ErrNotCommitted, ErrOutcomeUnknown, ErrNoLeader} {
		arrived := errorOf(codeOf(kindError{kind, errors.New("why")}), "why")
		for _, other := range []error{ErrNotCommitted, ErrOutcomeUnknown, ErrNoLeader} {
			if errors.Is(arrived, other) != (kind == other) {
				t.Errorf("%v arrives as %v", kind, arrived)
			}
		}
	}
	if err := errorOf(200, ""); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("a code of a later release says %v, want nothing certain", err)
	}
}
