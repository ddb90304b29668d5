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
				t.Errorf("round trip of %v = %v, want an error of only that class", kind, got)
			}
		}
	}
	if err := codeToError(200, ""); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("codeToError(200) = %v, want ErrOutcomeUnknown", err)
	}
}
