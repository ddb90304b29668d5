package state

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/platform"
)

// docs/reference/limits.md lists the limits that users may reach.
func TestDocumentedLimitsMatchCode(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for label, limit := range map[string]int{
		"Domains":        maxDomains,
		"Tenants":        accounts.MaxTenants,
		"Platform zones": platform.MaxZones,
		"Pools":          platform.MaxPools,
		"Addresses and networks in the SPF record of a pool":       platform.MaxSPFMechanisms,
		"Your own records in a platform zone":                      platform.MaxZoneRRsets,
		"A domain's own records":                                   MaxDomainRRsets,
		"Access tokens":                                            accounts.MaxTokens,
		"Webhooks":                                                 accounts.MaxWebhooks,
		"Rotations of many domains at once":                        maxStoredRotations,
		"Entries that `authd audit list` shows":                    audit.MaxEvents,
		"Values with one name and type, which count as one record": apply.MaxRecordsPerRRset,
	} {
		row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(label) + ` \| ([0-9,]+)[ ;]`).FindSubmatch(text)
		if row == nil {
			t.Errorf("docs/reference/limits.md has no row for %q", label)
		} else if got, _ := strconv.Atoi(strings.ReplaceAll(string(row[1]), ",", "")); got != limit {
			t.Errorf("%s: documented limit = %d, want %d", label, got, limit)
		}
	}
}
