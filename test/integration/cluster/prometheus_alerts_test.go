package cluster

import (
	"os/exec"
	"strings"
	"testing"

	"authd/test/testnet"
)

// TestAlertsFireInPrometheus has promtool validate deploy/alerts.yml, and run the rules against the
// time series in testdata/alerts/alerts.yml.
func TestAlertsFireInPrometheus(t *testing.T) {
	promtool := testnet.RequirePrograms(t, "promtool")[0]
	for _, args := range [][]string{
		{"check", "rules", "../../../deploy/alerts.yml"},
		{"test", "rules", "../../../testdata/alerts/alerts.yml"},
	} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
