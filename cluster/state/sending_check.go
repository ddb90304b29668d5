package state

import (
	"slices"

	"authd/keys"
	"authd/zone"
)

// A SendProblemCode identifies the reason why a message cannot be sent.
type SendProblemCode string

// These values are part of the API.
const (
	ProblemTenantSuspended  SendProblemCode = "tenant_suspended"
	ProblemNoDomain         SendProblemCode = "domain_not_found"
	ProblemDomainDeleting   SendProblemCode = "domain_deleting"
	ProblemNotVerified      SendProblemCode = "not_verified"
	ProblemDNSUnreachable   SendProblemCode = "customer_dns_unreachable"
	ProblemStrictAlignment  SendProblemCode = "dmarc_strict_alignment"
	ProblemKeyNotReady      SendProblemCode = "key_not_ready"
	ProblemRecordMissing    SendProblemCode = "record_missing"
	ProblemZoneUnresolvable SendProblemCode = "zone_unresolvable"
	ProblemOldAnswerCached  SendProblemCode = "old_answer_cached"
)

// A SendProblem is the reason why a message cannot be sent. The zero value means that it can.
type SendProblem struct {
	Code   SendProblemCode
	Record CustomerRecord // with ProblemRecordMissing, the record that the customer must add
	Until  int64          // when the problem ends by itself, in Unix seconds, or 0 if unknown
}

// sendProblem returns the reason why receivers cannot verify mail from the given name that d signs
// at the Unix time now, or the zero value. SPF does not count, because forwarding breaks it.
func (st State) sendProblem(d *Domain, from zone.Name, now int64) SendProblem {
	switch {
	case st.tables().isDomainTenantSuspended(d):
		return SendProblem{Code: ProblemTenantSuspended}
	case d.State == DomainDeleting:
		return SendProblem{Code: ProblemDomainDeleting}
	case d.State == DomainLost, d.State == DomainPending:
		return SendProblem{Code: ProblemNotVerified}
	case d.NameServersDownSince != 0:
		return SendProblem{Code: ProblemDNSUnreachable}
	case !d.AlignsWith(from):
		return SendProblem{Code: ProblemStrictAlignment}
	}

	// Most receivers ignore Ed25519, so it counts only if the domain does not use RSA.
	ring := d.Ring()
	algorithm := keys.RSA2048
	if !slices.Contains(d.Algorithms, keys.RSA2048) || d.isAddingAlgorithm(ring, keys.RSA2048) {
		algorithm = keys.Ed25519
	}
	if k, ok := ring.ActiveKey(algorithm); ok {
		return d.keyProblem(ring, k, now)
	}
	if records := d.RecordsNeededForNextKey(ring); len(records) > 0 && ring.NeedsCustomerRecord(algorithm) {
		return SendProblem{Code: ProblemRecordMissing, Record: records[0]}
	}
	problem := SendProblem{Code: ProblemKeyNotReady}
	if k, ok := ring.StandbyKey(algorithm); ok {
		problem.Until = ring.ActivatableAt(k)
	}
	return problem
}

// keyProblem checks that the customer's records lead to k, and that no cache holds an older answer.
func (d *Domain) keyProblem(ring keys.Ring, k keys.Key, now int64) SendProblem {
	index := 0
	if d.Mode == zone.ModeCNAME {
		index = d.slotIndex(k.Selector)
	}
	observed := d.Observation(CustomerRecord{ObservedIndex: index})
	switch {
	case observed.Status != StatusFound, observed.Partial && d.Mode == zone.ModeCNAME, observed.TXTKeyID != 0 && observed.TXTKeyID != k.ID:
		return SendProblem{Code: ProblemRecordMissing, Record: d.recordAt(index)}
	case !ring.IsResolvable(k):
		return SendProblem{Code: ProblemZoneUnresolvable}
	}
	// Any longer interval allows for signers that keep the old key, and does not concern caches.
	k.PublishInterval = min(k.PublishInterval, keys.TTLLong+keys.TTLOverrunMargin)
	verifiableAt := ring.VerifiableAt(k)
	if verifiableAt == 0 {
		return SendProblem{Code: ProblemOldAnswerCached}
	}
	if observed.WasMissing && observed.Since > k.ActivatedAt {
		// Receivers may have looked for the key while its record was missing.
		verifiableAt = max(verifiableAt, observed.CacheExpiry)
	}
	if verifiableAt > now {
		return SendProblem{Code: ProblemOldAnswerCached, Until: verifiableAt}
	}
	return SendProblem{}
}

// recordAt returns the first of the customer's records that has the given index in d.Observed.
func (d *Domain) recordAt(index int) CustomerRecord {
	for _, r := range d.CustomerRecords() {
		if r.ObservedIndex == index {
			return r
		}
	}
	return CustomerRecord{}
}
