package request

import (
	"errors"
	"fmt"
	"testing"

	"authd/api"
	"authd/cluster"
)

func TestUnknownOutcomeTakesPrecedence(t *testing.T) {
	for _, other := range []error{cluster.ErrNoLeader, cluster.ErrWritesStopped, cluster.ErrBusy, cluster.ErrNotCommitted} {
		if p := FromProposeError(fmt.Errorf("%w: %w", cluster.ErrOutcomeUnknown, other)); p.Code != api.CodeOutcomeUnknown {
			t.Errorf("unknown and %q: %s says that nothing was changed", other, p.Code)
		}
		if p := FromProposeError(fmt.Errorf("writing: %w", other)); p.Code == api.CodeOutcomeUnknown {
			t.Errorf("%q alone: the caller is told that it is not known", other)
		}
	}
	if p := FromProposeError(errors.New("something else")); p.Code != api.CodeOutcomeUnknown {
		t.Errorf("an error of no kind: %s", p.Code)
	}
}
