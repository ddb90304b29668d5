package console

import (
	"testing"

	"authd/api"
)

// A record's status changes only after a failure is confirmed, but staff should see the failure
// immediately.
func TestRecordBadgeShowsUnconfirmedFailure(t *testing.T) {
	for fix, want := range map[api.RecordFix]string{"": "Found", api.FixWait: "Found", api.FixAdd: "Changed", api.FixName: "Changed"} {
		if got := recordBadge(&api.Record{Status: api.RecordFound, Fix: fix}).Label; got != want {
			t.Errorf("badge of a found record with fix %q = %s, want %s", fix, got, want)
		}
	}
}

// Skipped domains never get a new key.
func TestRotationProgressExcludesSkippedDomains(t *testing.T) {
	if got := rotationStageRows(api.BulkRotation{TotalDomains: 407, DoneDomains: 361, SkippedDomains: 361})[0]; got.Value != 0 || got.Max != 407 {
		t.Errorf("progress = %d of %d, want 0 of 407", got.Value, got.Max)
	}
}
