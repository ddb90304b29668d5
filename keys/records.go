package keys

// A Record is the DKIM key record that authd serves for one selector of a ring.
type Record struct {
	Selector string
	Payload  string
	ShortTTL bool // use TTLShort: set for standby keys, revoked keys and empty slots
}

// Records returns the key records to serve for the ring. With unique selectors, there is one per
// key, ordered by ID. With fixed slots, there is one per slot of each given algorithm, and an empty
// slot has an empty p= tag.
func (r Ring) Records(algorithms []Algorithm) []Record {
	if r.Mode == UniqueSelectors {
		records := make([]Record, 0, len(r.Keys))
		for i := range r.Keys {
			records = append(records, r.Keys[i].dnsRecord())
		}
		return records
	}
	records := make([]Record, 0, maxSlotsPerAlgorithm*len(algorithms))
	for _, a := range algorithms {
		for slot := uint8(1); slot <= maxSlotsPerAlgorithm; slot++ {
			label := SlotLabel(a, slot)
			if key, ok := r.KeyBySelector(label); ok {
				records = append(records, key.dnsRecord())
			} else if slot <= r.slotsPerAlgorithm() {
				records = append(records, Record{Selector: label, Payload: RevokedPayload(a), ShortTTL: true})
			}
		}
	}
	return records
}

func (k Key) dnsRecord() Record {
	if k.Stage == Revoked {
		return Record{Selector: k.Selector, Payload: RevokedPayload(k.Algorithm), ShortTTL: true}
	}
	return Record{Selector: k.Selector, Payload: k.Payload, ShortTTL: k.Stage == Standby}
}

// recordTTL returns the TTL of the key's record, in seconds.
func (k Key) recordTTL() int64 {
	if k.dnsRecord().ShortTTL {
		return TTLShort
	}
	return TTLLong
}
