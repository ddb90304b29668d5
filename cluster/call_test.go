package cluster

import (
	"errors"
	"testing"
)

func TestErrorCodesRoundTrip(t *testing.T) {
	for _, kind := range []error{ErrNotCommitted, ErrOutcomeUnknown, ErrNoLeader} {
		got := codeToError(errorToCode(classifiedError{kind, errors.New("why")}), "why")
		for _, other := range []error{ErrNotCommitted, ErrOutcomeUnknown, ErrNoLeader} {
			if errors.Is(got, other) != (kind == other) {
				t.Errorf("%v arrives as %v", kind, got)
			}
		}
	}
	if err := codeToError(200, ""); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("a code of a later release says %v, want nothing certain", err)
	}
}
