package zone

import "fmt"

// checkStoredTogether refuses records of one name and type that cannot stand together, such
// as two SPF records. Each may be right alone, and two people may add one each. The
// replicated machine calls it (through Render), so a new rule needs a higher Plan.StorageVersion.
func checkRRsetConflicts(s RRset) error {
	switch s.Type {
	case TypeMX:
		for _, d := range s.Data {
			if len(s.Data) > 1 && string(d[2:]) == string(Root) {
				return fmt.Errorf("%s MX: a null MX stands alone (RFC 7505 section 3): leave out 0 . or the other hosts", s.Owner)
			}
		}
	case TypeCNAME:
		if len(s.Data) == 1 && Name(s.Data[0]) == s.Owner {
			return fmt.Errorf("%s CNAME: an alias of itself leads nowhere: write another name", s.Owner)
		}
	case TypeTXT:
		return checkDuplicateMailPolicies(s)
	}
	return nil
}

// checkOneOf refuses a second record of a kind that receivers of mail want once.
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
		if s.Owner.FirstLabel() == labelDMARC && len(text) >= len(dmarcVersion) && text[:len(dmarcVersion)] == dmarcVersion {
			numDMARC++
		}
	}
	if numSPF > 1 {
		return fmt.Errorf("%s TXT: two SPF records are an error for receivers (RFC 7208 section 4.5): write one with the terms of both", s.Owner)
	}
	if numDMARC > 1 {
		return fmt.Errorf("%s TXT: receivers ignore two DMARC policies at one name (RFC 7489 section 6.6.3): write one", s.Owner)
	}
	return nil
}
