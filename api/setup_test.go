package api

import (
	"testing"
)

func TestIsSetupComplete(t *testing.T) {
	key := func(status RecordStatus, pasted bool) Record {
		r := Record{Purpose: PurposeDKIM, Type: "CNAME", Status: status}
		if pasted {
			r.TXTKey = "v=DKIM1; p=AAAA"
		}
		return r
	}
	record := func(purpose RecordPurpose, status RecordStatus) Record {
		return Record{Purpose: purpose, Status: status}
	}
	old := key(RecordFound, true)
	old.SafeToDelete = true
	for name, c := range map[string]struct {
		records []Record
		want    bool
	}{
		"no records yet":                                  {},
		"all CNAMEs":                                      {records: []Record{key(RecordFound, false), key(RecordFound, false), record(PurposeBounce, RecordFound)}, want: true},
		"one key CNAME is missing":                        {records: []Record{key(RecordFound, false), key(RecordMissing, false), record(PurposeBounce, RecordFound)}},
		"tracking CNAME is missing":                       {records: []Record{key(RecordFound, false), record(PurposeTracking, RecordMissing)}},
		"DMARC policy not checked":                        {records: []Record{key(RecordFound, false), record(PurposeDMARC, RecordUnknown)}, want: true},
		"DMARC policy is missing":                         {records: []Record{key(RecordFound, false), record(PurposeDMARC, RecordMissing)}},
		"a key that was pasted before authd":              {records: []Record{key(RecordFound, true), key(RecordMissing, false), record(PurposeBounce, RecordFound)}},
		"a key that was pasted before authd, and a CNAME": {records: []Record{key(RecordFound, true), key(RecordFound, false), record(PurposeBounce, RecordFound)}, want: true},
		"a pasted key that must be deleted":               {records: []Record{old, key(RecordFound, true)}},
	} {
		d := Domain{State: DomainVerified, Records: c.records}
		if got := d.IsSetupComplete(); got != c.want {
			t.Errorf("%s: IsSetupComplete() = %t, want %t", name, got, c.want)
		}
		d.State = DomainDegraded
		if d.IsSetupComplete() {
			t.Errorf("%s: IsSetupComplete() = true for a degraded domain, want false", name)
		}
	}
}
