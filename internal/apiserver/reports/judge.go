package reports

import (
	"slices"

	"authd/cluster/state"
)

// largeReceivers have most people's mailboxes, and send reports from these addresses, where nobody else can have a mailbox. Domains remember a
// receiver by its place here: only add new ones, at the end, and at most 32.
var largeReceivers = []string{
	"noreply-dmarc-support@google.com",
	"dmarcreport@microsoft.com",
	"noreply@dmarc.yahoo.com",
	"noreply-dmarc@sicher.gmx.net",
	"dmarc_support@corp.mail.ru",
	"reports@fastmaildmarc.com",
}

// largeReceiver is the number of a receiver, counted from 1; 0: it is no large one.
func largeReceiverID(address string) uint8 { return uint8(slices.Index(largeReceivers, address) + 1) }

// Anybody can send a report that is proven, and write into it what they like. What counts of it is decided here, and not in cluster/state: so
// it may change with each release.
const (
	// strangersMost is how many messages a report adds to each sum at most if its receiver is no large one: sums have no way back.
	maxSmallSenderMessages = 100_000
	// fewFail and manyFail say when mail passes at a receiver, and when it fails: one message of so many fails, at most or at least.
	passingDivisor, failingDivisor = 20, 4
	// enoughFail is how many messages must fail in one report: a few always do.
	minFailures = 10
)

// judge says what the numbers of a report mean.
func assignVerdicts(c *state.RecordDMARCReport) {
	for i := range c.Domains {
		d := &c.Domains[i]
		for j := range d.Keys {
			d.Keys[j].Verdict = keyVerdict(uint64(d.Keys[j].Passed), uint64(d.Keys[j].Failed))
		}
		if c.Receiver == 0 {
			clampTotals(d, maxSmallSenderMessages)
		}
	}
}

func keyVerdict(passed, failed uint64) state.Verdict {
	total := passed + failed
	switch {
	case passed > 0 && failed*passingDivisor <= total:
		return state.VerdictPassing
	case failed >= minFailures && failed*failingDivisor >= total:
		return state.VerdictFailing
	case passed > failed:
		return state.VerdictMostlyPassing
	}
	return state.VerdictUnclear
}

// bound leaves no number above n.
func clampTotals(d *state.ReportedDomain, limit uint32) {
	d.Failed = min(d.Failed, limit)
	for i := range d.Keys {
		k := &d.Keys[i]
		k.Passed, k.Failed = min(k.Passed, limit), min(k.Failed, limit)
		k.FailedElsewhere = min(k.FailedElsewhere, limit-k.Failed)
	}
	for i := range d.Sources {
		d.Sources[i].Failed = min(d.Sources[i].Failed, limit)
	}
}
