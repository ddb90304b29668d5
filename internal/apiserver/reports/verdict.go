package reports

import (
	"slices"

	"authd/cluster/state"
)

// largeReceivers lists the report senders of the largest mailbox providers. No third party can have
// a mailbox at these addresses. The state refers to a receiver by its position, so entries must
// only be appended, and there can be at most 32.
var largeReceivers = []string{
	"noreply-dmarc-support@google.com",
	"dmarcreport@microsoft.com",
	"noreply@dmarc.yahoo.com",
	"noreply-dmarc@sicher.gmx.net",
	"dmarc_support@corp.mail.ru",
	"reports@fastmaildmarc.com",
}

// largeReceiverID returns the 1-based position of address in largeReceivers, or 0 if it is not
// listed.
func largeReceiverID(address string) uint8 { return uint8(slices.Index(largeReceivers, address) + 1) }

// Anyone can send an authenticated report with arbitrary contents. These constants decide how far a
// report is believed. They are here and not in package state, so that any release can change them.
const (
	// maxSmallSenderMessages limits what one report can add to each total unless it comes from a
	// large receiver. Totals cannot be reduced afterwards.
	maxSmallSenderMessages = 100_000
	// A key is passing at a receiver if at most one message in passingMaxFailureDivisor fails, and
	// failing if at least one in failingMinFailureDivisor does.
	passingMaxFailureDivisor, failingMinFailureDivisor = 20, 4
	// minFailuresForFailingVerdict is the number of failed messages that a report needs for a
	// failing verdict. A few messages always fail.
	minFailuresForFailingVerdict = 10
)

// assignVerdicts sets the verdict of each key in c, and then caps the counts if the sender is not a
// large receiver.
func assignVerdicts(c *state.RecordDMARCReport) {
	for i := range c.Domains {
		d := &c.Domains[i]
		for j := range d.Keys {
			d.Keys[j].Verdict = keyVerdict(uint64(d.Keys[j].Passed), uint64(d.Keys[j].Failed))
		}
		if c.LargeReceiverNumber == 0 {
			clampTotals(d, maxSmallSenderMessages)
		}
	}
}

func keyVerdict(passed, failed uint64) state.DKIMPassVerdict {
	total := passed + failed
	switch {
	case passed > 0 && failed*passingMaxFailureDivisor <= total:
		return state.VerdictPassing
	case failed >= minFailuresForFailingVerdict && failed*failingMinFailureDivisor >= total:
		return state.VerdictFailing
	case passed > failed:
		return state.VerdictMostlyPassing
	}
	return state.VerdictUnclear
}

// clampTotals caps every count in d at limit.
func clampTotals(d *state.DMARCReportDomain, limit uint32) {
	d.Failed = min(d.Failed, limit)
	for i := range d.Keys {
		k := &d.Keys[i]
		k.Passed = min(k.Passed, limit)
		k.Failed = min(k.Failed, limit)
		k.FailedFromOtherServers = min(k.FailedFromOtherServers, limit-k.Failed)
	}
	for i := range d.Sources {
		d.Sources[i].Failed = min(d.Sources[i].Failed, limit)
	}
}
