package snippet

import (
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// The setup page and the instructions must show the same records, so both use this file.

// PanelValue returns the value of r as the customer of s must enter it in their DNS control panel.
// A panel that has appended the zone to one name needs a trailing dot in all of them.
func PanelValue(s *api.Setup, r api.Record) string {
	if r.Type == "TXT" {
		return r.Value
	}
	value := strings.TrimSuffix(r.Value, ".")
	if s.NeedsTrailingDot || s.Domain.HasProblem(api.ProblemValueWithoutTrailingDot) {
		return value + "."
	}
	return value
}

// OfferedRecord returns the type and value of the DMARC record that p offers to the
// customer of s, and reports whether it offers one. A CNAME's value has no trailing dot. The text of
// p cannot tell the value: it may quote a broken record, or go on after the value.
func OfferedRecord(s *api.Setup, p api.DomainProblem) (api.Record, bool) {
	switch {
	case p.Code == api.ProblemDMARCMissing:
		return api.Record{Type: "TXT", Value: "v=DMARC1; p=none"}, true
	case p.Code == api.ProblemDMARCMissingWithReporting && s.DMARCCNAMETarget != "":
		return api.Record{Type: "CNAME", Value: s.DMARCCNAMETarget}, true
	}
	return api.Record{}, false
}

// LacksPolicy reports whether the customer of s has yet to add or repair a DMARC record. A domain that
// never had a policy is ready without one, but its customer must not read that all is done.
func LacksPolicy(s *api.Setup) bool {
	return slices.ContainsFunc(s.Domain.Problems, func(p api.DomainProblem) bool {
		return i18n.ReportsMissingPolicy(i18n.MessageCode(p.Code))
	})
}

// HasMailStopped reports whether the customer of s must be told that no mail is sent. They expect none
// before their records are first found, and a delay ends by itself.
func HasMailStopped(s *api.Setup) bool {
	return s.Domain.VerifiedAt != nil && !s.Domain.CanSend && s.Domain.Status != api.StatusWaiting
}
