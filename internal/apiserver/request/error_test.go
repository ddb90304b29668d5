package request

import (
	"errors"
	"fmt"
	"testing"

	"authd/api"
	"authd/cluster"
)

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
