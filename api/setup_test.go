package api

import (
	"strings"
	"testing"
)

func TestIsSetupComplete(t *testing.T) {
	key := func(status RecordStatus, pasted bool) Record {
		return Record{Purpose: PurposeDKIM, Type: "CNAME", Status: status, HasTXTKey: pasted}
	}
	record := func(purpose RecordPurpose, status RecordStatus) Record {
		return Record{Purpose: purpose, Status: status}
	}
	old := key(RecordFound, true)
	old.SafeToDelete = true
	for name, c := range map[string]struct {
		records     []Record
		needsRecord bool // the next key waits for a record
		want        bool
	}{
		"no records yet":                                  {},
		"all CNAMEs":                                      {records: []Record{key(RecordFound, false), key(RecordFound, false), record(PurposeBounce, RecordFound)}, want: true},
		"one key CNAME is missing":                        {records: []Record{key(RecordFound, false), key(RecordMissing, false), record(PurposeBounce, RecordFound)}},
		"tracking CNAME is missing":                       {records: []Record{key(RecordFound, false), record(PurposeTracking, RecordMissing)}},
		"DMARC policy not checked":                        {records: []Record{key(RecordFound, false), record(PurposeDMARC, RecordUnknown)}, want: true},
		"DMARC policy is missing":                         {records: []Record{key(RecordFound, false), record(PurposeDMARC, RecordMissing)}},
		"a pasted key, and mail hosts":                    {records: []Record{key(RecordFound, true), key(RecordMissing, false), record(PurposeBounce, RecordFound), record(PurposeTracking, RecordMissing), record(PurposeMX, RecordUnknown)}, want: true},
		"a pasted key without mail hosts":                 {records: []Record{key(RecordFound, true), record(PurposeBounce, RecordMissing), record(PurposeMX, RecordUnknown)}},
		"a key that was pasted before authd":              {records: []Record{key(RecordFound, true), key(RecordMissing, false), record(PurposeBounce, RecordFound)}},
		"a key that was pasted before authd, and a CNAME": {records: []Record{key(RecordFound, true), key(RecordFound, false), record(PurposeBounce, RecordFound)}, want: true},
		"a pasted key that is replaced":                   {records: []Record{key(RecordFound, true), key(RecordMissing, false)}, needsRecord: true},
		"a pasted key that must be deleted":               {records: []Record{old, key(RecordFound, true)}},
	} {
		d := Domain{State: DomainVerified, Records: c.records, UsesTXTKeys: strings.HasPrefix(name, "a pasted key")}
		if c.needsRecord {
			d.RecordNeededForNextKey = &NeededRecord{}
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
