package keys

// This file has what DNS answers for the keys of a ring.

// Record is what DNS answers for one selector of a ring.
type Record struct {
	Selector string
	Payload  string
	ShortTTL bool // the short TTL: standby, revoked, or an empty slot
	// Counted: count the queries. The key no longer signs, so a query means that a receiver checks
	// old mail.
	CountQueries bool
}

// Records lists every selector of the ring that answers. Minted: the keys by ID.
// Slots: every slot of every algorithm in the order given, a key or an empty p=.
func (r Ring) Records(algorithms []Algorithm) []Record {
	if r.Mode == UniqueSelectors {
		records := make([]Record, 0, len(r.Keys))
		for i := range r.Keys {
			records = append(records, r.Keys[i].dnsRecord())
		}
		return records
	}
	records := make([]Record, 0, maxSlots*len(algorithms))
	for _, a := range algorithms {
		for slot := uint8(1); slot <= maxSlots; slot++ {
			label := SlotLabel(a, slot)
			if key, ok := r.KeyBySelector(label); ok {
				records = append(records, key.dnsRecord())
			} else if slot <= r.numSlots() {
				records = append(records, Record{Selector: label, Payload: RevokedPayload(a), ShortTTL: true})
			}
		}
	}
	return records
}

func (k Key) dnsRecord() Record {
	if k.Stage == Revoked {
		return Record{Selector: k.Selector, Payload: RevokedPayload(k.Algorithm), ShortTTL: true, CountQueries: true}
	}
	return Record{Selector: k.Selector, Payload: k.Payload, ShortTTL: k.Stage == Standby, CountQueries: k.Stage == Retired}
}

// ttl is how long caches hold what the key's name answers.
func (k Key) recordTTL() int64 {
	if k.dnsRecord().ShortTTL {
		return TTLShort
	}
	return TTLLong
}
