package nextrelease

import (
	"os/exec"
	"slices"
	"testing"

	"authd/internal/testenv"
)

func TestSimulatedReleaseEditsMatchSource(t *testing.T) {
	writeGoBuildOverlay(t, currentSource, slices.Concat(fastUpgradeSourceEdits, nextReleaseSourceEdits))
}

// TestReplicasAgreeAcrossVersionBump runs the state machine's determinism test on the simulated
// next release, whose behavior changes when the log raises the storage version. Replicas must agree
// whether they applied the log live, replayed it or loaded a snapshot.
func TestReplicasAgreeAcrossVersionBump(t *testing.T) {
	testenv.MarkSlow(t)
	c := exec.Command("go", "test", "-vet=off", "-overlay", writeGoBuildOverlay(t, currentSource,
		nextReleaseSourceEdits), "-run", "^TestReplicasAgreeOnRandomLogs$", "../../state")
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("determinism test on the next release: %v, want success\n%s", err, out)
	}
}
