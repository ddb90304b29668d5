package dnsdiag

import (
	"fmt"

	"authd/zone"
)

// Who can end what is wrong.
const (
	ResponsibleOwner    = "owner"    // of the zone's name: enters its delegation and aliases at a registrar or DNS provider
	ResponsibleOperator = "operator" // of the zone's name servers
	ResponsibleUser     = "you"      // who runs this command
	ResponsibleNone     = "nobody"
)

// Cause is what is wrong, and who can end it.
type Diagnosis struct {
	Code        string `json:"code"` // for programs; docs/runbook.md lists them
	Message     string `json:"message"`
	Responsible string `json:"who"`
	Zone        string `json:"zone,omitempty"` // whose owner or operator that is
	Remedy      string `json:"do"`
	// Everybody: it keeps all receivers from an answer, or all that check DNSSEC.
	AffectsAll bool `json:"everybody"`
}

// weight says whom a cause keeps from an answer.
type impact uint8

const (
	impactAllReceivers  impact = iota // all receivers, or all that validate
	impactSomeReceivers               // those that ask one of the servers, or over one protocol
	impactLatent                      // nobody yet, but it costs time, or the next change will break it
)

// finding is something wrong, and after how many steps it was found.
type finding struct {
	Diagnosis
	impact   impact
	numSteps int
}

// add notes something wrong. Of equal weight, the first counts.
func (c *checker) addFinding(level impact, code, responsible string, z zone.Name, remedy, format string, args ...any) {
	c.findings = append(c.findings, finding{Diagnosis{code, fmt.Sprintf(format, args...), responsible, z.Host(), remedy, level == impactAllReceivers}, level, len(c.steps)})
}
