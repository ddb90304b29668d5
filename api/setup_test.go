package api

import (
	"strings"
	"testing"
)

func TestIsSetupComplete(t *testing.T) {
	key := func(status string, pasted bool) Record {
		return Record{Purpose: "dkim", Type: "CNAME", Status: status, HasTXTKey: pasted}
	}
	record := func(purpose, status string) Record { return Record{Purpose: purpose, Status: status} }
	old := key("found", true)
	old.SafeToRemove = true
	for name, c := range map[string]struct {
		records     []Record
		needsRecord bool // the next key waits for a record
		want        bool
	}{
		"no records yet":                                  {},
		"all CNAMEs":                                      {records: []Record{key("found", false), key("found", false), record("bounce", "found")}, want: true},
		"one key CNAME is missing":                        {records: []Record{key("found", false), key("missing", false), record("bounce", "found")}},
		"tracking CNAME is missing":                       {records: []Record{key("found", false), record("click", "missing")}},
		"DMARC policy not checked":                        {records: []Record{key("found", false), record("dmarc", "unknown")}, want: true},
		"DMARC policy is missing":                         {records: []Record{key("found", false), record("dmarc", "missing")}},
		"a pasted key, and mail hosts":                    {records: []Record{key("found", true), key("missing", false), record("bounce", "found"), record("click", "missing"), record("mx", "unknown")}, want: true},
		"a pasted key without mail hosts":                 {records: []Record{key("found", true), record("bounce", "missing"), record("mx", "unknown")}},
		"a key that was pasted before authd":              {records: []Record{key("found", true), key("missing", false), record("bounce", "found")}},
		"a key that was pasted before authd, and a CNAME": {records: []Record{key("found", true), key("found", false), record("bounce", "found")}, want: true},
		"a pasted key that is replaced":                   {records: []Record{key("found", true), key("missing", false)}, needsRecord: true},
		"a pasted key that must be deleted":               {records: []Record{old, key("found", true)}},
	} {
		d := Domain{State: DomainVerified, Records: c.records, UsesTXTKeys: strings.HasPrefix(name, "a pasted key")}
		if c.needsRecord {
			d.NeedsRecord = &NeededRecord{}
		}
		if got := d.IsSetupComplete(); got != c.want {
			t.Errorf("%s: IsSetupComplete() = %t, want %t", name, got, c.want)
		}
		d.State = DomainDegraded
		if d.IsSetupComplete() {
			t.Errorf("%s: IsSetupComplete() = true for a degraded domain, want false", name)
		}
	}
}
