package request

import (
	"errors"
	"fmt"
	"testing"

	"authd/api"
	"authd/cluster"
)

func TestWriteOfWhichAPartMayHaveHappenedIsUnknown(t *testing.T) {
	for _, also := range []error{cluster.ErrNoLeader, cluster.ErrWritesStopped, cluster.ErrBusy, cluster.ErrNotCommitted} {
		if p := FromProposeError(fmt.Errorf("%w: %w", cluster.ErrOutcomeUnknown, also)); p.Code != api.CodeOutcomeUnknown {
			t.Errorf("unknown and %q: %s says that nothing was changed", also, p.Code)
		}
		if p := FromProposeError(fmt.Errorf("writing: %w", also)); p.Code == api.CodeOutcomeUnknown {
			t.Errorf("%q alone: the caller is told that it is not known", also)
		}
	}
	if p := FromProposeError(errors.New("something else")); p.Code != api.CodeOutcomeUnknown {
		t.Errorf("an error of no kind: %s", p.Code)
	}
}
