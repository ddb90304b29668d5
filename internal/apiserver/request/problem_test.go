package request

import (
	"errors"
	"fmt"
	"testing"

	"authd/api"
	"authd/cluster"
)

func TestWriteOfWhichAPartMayHaveHappenedIsUnknown(t *testing.T) {
	for _, also := range []error{cluster.ErrNoLeader, cluster.ErrStopped, cluster.ErrBusy, cluster.ErrNotCommitted} {
		if p := Unwritten(fmt.Errorf("%w: %w", cluster.ErrUnknown, also)); p.Code != api.CodeUnknown {
			t.Errorf("unknown and %q: %s says that nothing was changed", also, p.Code)
		}
		if p := Unwritten(fmt.Errorf("writing: %w", also)); p.Code == api.CodeUnknown {
			t.Errorf("%q alone: the caller is told that it is not known", also)
		}
	}
	if p := Unwritten(errors.New("something else")); p.Code != api.CodeUnknown {
		t.Errorf("an error of no kind: %s", p.Code)
	}
}
