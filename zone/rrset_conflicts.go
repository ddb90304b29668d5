package zone

import (
	"fmt"
	"strings"
)

// checkRRsetConflicts returns an error if the records of s are invalid in combination, such as two
// SPF records, or if s is a CNAME to itself. Two users may each add a record that is valid alone,
// so the state machine has to check this, through [Render]. A new rule therefore requires a new
// [Plan.StorageVersion].
func checkRRsetConflicts(s RRset) error {
	switch s.Type {
	case TypeMX:
		for _, d := range s.Data {
			if len(s.Data) > 1 && string(d[2:]) == string(Root) {
				return fmt.Errorf("%s MX: a null MX cannot be combined with other MX records (RFC 7505 section 3): "+
					"delete either 0 . or the other hosts", s.Owner)
			}
		}
	case TypeCNAME:
		if len(s.Data) == 1 && Name(s.Data[0]) == s.Owner {
			return fmt.Errorf("%s CNAME: the record points to itself: use another target", s.Owner)
		}
	case TypeTXT:
		return checkDuplicateMailPolicies(s)
	}
	return nil
}

// checkDuplicateMailPolicies returns an error if the TXT RRset s has more than one SPF record or
// DMARC policy.
func checkDuplicateMailPolicies(s RRset) error {
	if len(s.Data) < 2 {
		return nil
	}
	numSPF, numDMARC := 0, 0
	for _, d := range s.Data {
		text := joinTXTStrings(string(d))
		if IsSPF(text) {
			numSPF++
		}
		if s.Owner.FirstLabel() == labelDMARC && strings.HasPrefix(text, dmarcVersion) {
			numDMARC++
		}
	}
	if numSPF > 1 {
		return fmt.Errorf("%s TXT: only one SPF record is allowed (RFC 7208 section 4.5): merge them", s.Owner)
	}
	if numDMARC > 1 {
		return fmt.Errorf("%s TXT: receivers ignore multiple DMARC policies at one name (RFC 7489 section 6.6.3): "+
			"keep only one", s.Owner)
	}
	return nil
}
