package state

import (
	"testing"

	"authd/cluster/state/health"
	"authd/cluster/state/platform"
)

func TestCopiedHostCount(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(platform.PutPool{ID: "default2", Spec: testPoolSpec()})
	copied := func(code string) Command {
		c := f.newDNSCheck(id)
		c.Check.Tips = []health.Advice{{Code: code}}
		return c
	}
	for i, step := range []struct {
		command Command
		want    [3]int
	}{
		{copied(health.CodeBounceCopied), [3]int{1, 0, 0}},
		{f.newDNSCheck(id), [3]int{}},
		{copied(health.CodeTrackingCopied), [3]int{0, 1, 0}},
		{PatchDomain{ID: id, Pool: new("default2")}, [3]int{0, 0, 1}},
		{DeleteDomain{ID: id}, [3]int{}},
	} {
		f.mustApply(step.command)
		got := [...]int{
			f.st.CopiedHostCount("default", health.Bounce),
			f.st.CopiedHostCount("default", health.Tracking),
			f.st.CopiedHostCount("default2", health.Tracking),
		}
		if got != step.want {
			t.Errorf("counts after step %d (%T) = %v, want %v", i, step.command, got, step.want)
		}
	}
}
